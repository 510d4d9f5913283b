"""The code that talks to Linux directly: system calls, ioctls, /proc and /sys.

No other module of a node uses ctypes or ioctl.

    battery          whether this machine is unplugged
    call_filter    * the seccomp filter of a sealed copy
    copy_filter    * the filter of question_filter, for a task without a view
    file_calls       reflinks, generations of inodes, and leases
    file_locks       whether a file is locked for writing
    fuse             the messages of the FUSE protocol
    heap             returning free memory to the kernel
    inotify        * noticing what happens to files
    listeners        the sockets that wait for connections
    load             counters of the processor, memory, disk and network
    mounts           the mounted file systems, and where they come from
    namespaces     * entering namespaces, and mounting a view in them
    parent         * the program that starts each task's bash
    pool_filter    * the part of copy_filter that a pool's task gets
    process_memory * reading another process's memory
    processes        finding, measuring and signalling the processes of tasks
    question_filter* asking the node about a task's connections and locks
    rename_filter  * carrying out the renames that a view would refuse
    resources        the cores and memory that this process may use
    sigill_tracer  * the program that notices illegal instructions

The modules marked * are sent to another process as source text. Of Leoronic's modules,
they can import only those that are sent before them (see node/runs/sealing.py).

An idle node does not load ctypes. The modules that it uses import that in a function.
"""
