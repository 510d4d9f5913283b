"""The parts that sandbox.py runs tasks with: processes, output, disks and resources."""
