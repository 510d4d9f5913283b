"""The seal: a copy of a task may affect nothing but its own results (D22).

A sealed copy runs in a directory view on the caller's machine. A seccomp filter passes
the system calls that concern only the task's own processes, and holds any other for a
thread of the task's parent process. A call that would have an effect outside is a
*breach*. It is never answered, so the task cannot ignore the refusal. The copy is then
killed, and its original goes on.

    call_filter      which calls pass at once (in node/kernel/)
    call_rules       what each of the others does
    path_rules       which files a copy may change, and which it may see
    own_processes    which processes it may signal and change
    interruptions    whether a signal may have made a held call fail
    seal_listener    the thread, and the copy's temporary folders

This guards against what ordinary programs do. It is no defence against a hostile one,
which could change a path after it was examined.

The parent process gets these sources from node/runs/sealing.py. They may import only
the modules that are listed there.
"""
