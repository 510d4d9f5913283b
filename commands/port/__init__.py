"""What a verb is given: its call, its caller, its errors and the wording of answers."""
