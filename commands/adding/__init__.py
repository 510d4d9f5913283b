"""Adding tasks with all their fields, and what every way of adding has in common.

    fields    one task from its words: options, the seven fields, an ID
    lists     the words of each task in a task file, however it was saved
    sheets    the header and the cells of a task file from a spreadsheet
    files     storing the FILES of tasks
    remote    running a blocking job on the machine where the caller's files are
    batch     the tasks of one call, from their drafts to the queue
    enqueue   resolving ids in conditions, and handing tasks to the core
    verbs     leoronic_add_task and its relatives

Nothing is expanded here: no globs, no variables, no ~. Wrong arguments change nothing,
and the tasks of one call are added all or none.
"""
