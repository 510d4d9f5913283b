"""How a pool's script writes the options that messages advise."""

from commands.port.terms import Terms

POOL_TERMS = Terms("send=", 'programs="node"', "mirror=True", has_command_line=False)
