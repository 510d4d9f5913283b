"""What people type and see.

    control, connection, channel    the control port: how a call arrives and is answered
    call, caller, errors            what a verb is given, and what it may raise
    verbs, usage, help, completion  where the verbs are, and their one source of help
    lookup, output, progress        shared by the verbs: naming tasks, printing, waiting
    wording, layout                 phrases and tables

The other modules hold verbs, one group each. verbs.py shows how to add one.
"""
