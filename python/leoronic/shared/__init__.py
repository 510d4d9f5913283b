"""The code that a node and a pool's script share. It lies beneath both.

These modules are in the pool's package because that travels to workers by itself. They
import only each other and the standard library.

    control                       requests to a node's control port
    task_options                  the table of task options
    file_status, remote_mounts    whether a file has changed, and which mounts may hang
    tree, small_files,            choosing the files that go with a task
    file_choice, ignore
    privacy, credentials          the files that must not leave the machine
    secret_variables              the variables that must not leave it
    decoding                      text in any encoding
    handover                      what a pool leaves for its node when it adds tasks
"""
