"""A run on this machine. sandbox.py leads it through one sequence:

    prepare   its *way* puts the inputs in place
    start     a slot starts its bash; in a batch, several of them in turn
    watch     its output is captured until all its processes are gone
    collect   the way keeps what it has written, and says what it has lacked
    judge     all of that becomes its end

A way is a part that is passed in (`RunWay` in node/running/interfaces.py):

    shared_way        a seven-field task, in the node's working directory
    plain_way         a workspace with what was sent, and nothing else
    dummy_way         the same, with dummies for the rest of the directory
    view_way          a view
    direct_way        the caller's real directory

piped_input.py adds a piece of a file to any of these, as standard input, and
unsent_input.py notices a run that reads an input which was not sent.
undelivered.py voids a run that may have moved a file to where nothing is collected.
callers_disks.py voids a run if one of those disks goes away or fills up.
questions.py judges the connections and the locks of a run.
local_runs.py has the state of runs, and judging.py the last two steps.
"""
