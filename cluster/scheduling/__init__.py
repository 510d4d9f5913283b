"""A leader's decisions: which task runs where, and which inputs go there. Pure (D6).

Each line imports only the lines below it:

    racing, unrunnable         late runs, and tasks that no machine can run
    copying/                   where large inputs are copied, and when
    scheduler                  the grants themselves
    timing/                    when a task would end on a worker, and what that costs
    backlog                    the waiting tasks
    rules/                     whether a task may run on a worker, and in which way
    jobs/                      what is known about each job
    capacity, waiting_groups   a worker's resources; the order of waiting tasks
"""
