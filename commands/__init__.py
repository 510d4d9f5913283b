"""What people type and see.

control.py is the port through which a call arrives, and verbs.py the table of verbs.
Each verb is in a file of its name, or beside its opposite, as undrain is in drain.py.
"""
