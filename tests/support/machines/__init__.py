"""Machines in network namespaces, in containers or under emulation."""
