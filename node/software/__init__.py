"""This machine's programs and variables, and those of a task's submitter.

elf, system, probing  what this machine has
profile               the submitter's variables, as a content that travels with a job
job_setting           what follows from the two for a run
equipping             all of this, for the sandbox
"""
