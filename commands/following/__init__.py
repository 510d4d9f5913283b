"""What verbs share to find tasks, explain their state and print their output."""
