"""On the login node: accept the pilots' connections and pass them into the ssh tunnel.

    python3 forwarder.py TUNNEL_PORT ADDRESS_FILE READY

sshd binds a reverse tunnel to loopback, where compute nodes cannot reach it. This
script listens on a free port of the login node instead, and writes that address to the
file that pilots read before they dial. It then prints a line that starts with READY. It
ends when its standard input does, which is a pipe from agent.py.

It is a standalone script and imports nothing of Leoronic's. It has one thread, because
login nodes often limit their number.
"""

import asyncio
import os
import resource
import socket
import sys
from contextlib import closing, suppress
from functools import partial

CHUNK_BYTES = 1 << 16
BACKLOG = 512  # After a broken tunnel, all pilots dial at once.


async def copy(source: asyncio.StreamReader, sink: asyncio.StreamWriter) -> None:
    """Copy one direction of a connection until it ends, then close the other end."""
    with suppress(OSError), closing(sink):
        data = await source.read(CHUNK_BYTES)
        while data:
            sink.write(data)
            await sink.drain()
            data = await source.read(CHUNK_BYTES)


async def forward(
    port: int, from_pilot: asyncio.StreamReader, to_pilot: asyncio.StreamWriter
) -> None:
    """Join a pilot's connection to a new one through the tunnel."""
    with suppress(OSError), closing(to_pilot):
        from_home, to_home = await asyncio.open_connection("127.0.0.1", port)
        await asyncio.gather(copy(from_pilot, to_home), copy(from_home, to_pilot))


async def serve(tunnel_port: int, address_file: str, ready: str) -> None:
    """Serve until borrow has gone."""
    on_pilot = partial(forward, tunnel_port)
    server = await asyncio.start_server(on_pilot, "0.0.0.0", 0, backlog=BACKLOG)
    address = "%s %d" % (socket.gethostname(), server.sockets[0].getsockname()[1])
    with open(address_file + ".new", "w") as file:
        file.write(address)
    os.replace(address_file + ".new", address_file)
    print(ready, address, flush=True)
    stdin = asyncio.StreamReader()
    protocol = partial(asyncio.StreamReaderProtocol, stdin)
    await asyncio.get_running_loop().connect_read_pipe(protocol, sys.stdin)
    await stdin.read()


if __name__ == "__main__":
    _, most = resource.getrlimit(resource.RLIMIT_NOFILE)  # two for each pilot
    resource.setrlimit(resource.RLIMIT_NOFILE, (most, most))
    asyncio.run(serve(int(sys.argv[1]), sys.argv[2], sys.argv[3]))
