"""The short way to add tasks: leoronic_run, leoronic_map and leoronic_add.

A command line becomes tasks in these steps:

    options, values    what was typed: the options, the command, a map's values
    table, braces      the table of --csv; the placeholders that name no column
    scanner, syntax    the command as bash reads it: simple commands and their words
    words, programs    what a word can expand to; what well-known programs do
    placeholders       the command for each value, quoted so that values stay text
    mentions           the paths that the command may use
    called, exported   the programs that it calls; the variables that may go with it
    selection, tree    the files that those paths mean on the caller's machine
    catalog, survey    what that machine has of the software that the tasks need
    machines           what the other machines have of it
    report, hints      what the user is told about them, before and after the run
    verbs              the commands themselves

Everything down to `exported` is pure.
"""
