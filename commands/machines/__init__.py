"""The verbs that list and steer nodes."""
