"""Views, on the caller's machine: listing a job's directory, and serving its files."""
