"""This machine's programs and variables, and those of a task's submitter.

elf, system, probing  what this machine has
profile               what the submitter has, as contents that travel with a job
job_setting           what follows from the two for a run
stubs, open detector       noticing that a run calls for something that is missing
detector                all of this, for the sandbox
"""
