"""Summaries of jobs and machines that fit one screen, for top, jobs and why."""
