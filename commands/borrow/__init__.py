"""leoronic borrow: run ghosts, called pilots, in the allocations of a Slurm cluster.

    comrade <- gateway <- ssh -R <- forwarder <- pilot, pilot, ...
    '---- at home ----'           login node     compute nodes

borrow is an ordinary client of its node. borrow.py runs it, policy.py decides when to
ask for pilots, and slurm.py asks. Its commands go through site.py and ssh_master.py to
agent.py on the login node, which setup.py prepares for. gateway.py and guard.py stand
between the pilots and the comrade. The pilot itself is roles/pilot.py.
"""
