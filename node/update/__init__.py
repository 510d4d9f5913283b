"""A node's half of `leoronic update`.

    receiving.py   the running node stores the new version, and stops
    restart.py     the same process then tries that version, and starts one of the two
    trial.py       finds out whether a version starts
    replacing.py   copies a version over the program's folder

Everything is kept in STATE/update. These modules are imported only during an update.
"""
