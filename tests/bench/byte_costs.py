"""The processor time that a MB costs its sender and its receiver (needs root).

    bash tests/run --bench byte_costs

The machines are those of builds.py. The floor is a plain TLS socket in Python, which
reads and writes the same files. Each figure is for the whole machine.
"""

import os
import shlex
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager
from functools import partial

from node.tls.certificate import certificate_pem, private_key_pem
from tests.bench.builds import HELPER, LAPTOP
from tests.bench.real_inputs import Job, write_inputs, write_noise
from tests.support.machines import netlab
from tests.support.machines.bare_lan import CALLER, Setup, bare_lan

FILES, MEGABYTES = 4, int(os.environ.get("BYTE_COSTS_MB", "50"))
JOB = Job("head -c8 {}", "{}.bin", partial(write_noise, MEGABYTES))
RECEIVER = """
import os, socket, ssl
context = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
context.load_cert_chain(os.path.expanduser("~/key"))
link = context.wrap_socket(socket.create_server(("", 4433)).accept()[0], True)
with open("received", "wb") as file:
    file.writelines(iter(lambda: link.recv(1 << 20), b""))
    os.fsync(file)
"""
SENDER = """
import socket, ssl, sys, time
link = socket.socket()
while link.connect_ex((sys.argv[1], 4433)):
    time.sleep(0.2)
context = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
context.check_hostname, context.verify_mode = False, ssl.CERT_NONE
link = context.wrap_socket(link)
for file in (open(path, "rb") for path in sys.argv[2:]):
    for piece in iter(lambda: file.read(1 << 20), b""):
        link.sendall(piece)
link.shutdown(socket.SHUT_WR)
while link.recv(1 << 20):
    pass
"""


@contextmanager
def row(lan, name):
    """Yield a folder with new inputs, and print what sending them has cost."""
    folder = lan.first.folder(name)
    write_inputs(folder, JOB, range(FILES))
    lan.first.own(folder)
    warm_up = "head -c 2MB /dev/urandom >x; leoronic_map --no-copy 'head -c0 {}' -- x"
    lan.first.check(warm_up, folder)
    before_s = [machine.quota.used_s() for machine in lan.all]
    yield folder
    used_s = (m.quota.used_s() - old for m, old in zip(lan.all, before_s))
    sender, receiver = (1000 * each / FILES / MEGABYTES for each in used_s)
    print(f"| {name} | {sender:.1f} | {receiver:.1f} |", flush=True)


def measure():
    """Print the table."""
    if netlab.missing():
        print("byte_costs: " + netlab.missing())
        return
    print("| ms for each MB | sender | receiver |\n|---|---|---|")
    with bare_lan(Setup(share=HELPER), first=CALLER._replace(share=LAPTOP)) as lan:
        (laptop, helper), key = lan.all, os.urandom(32)
        pem = certificate_pem(key) + private_key_pem(key)
        (helper.user_home / "key").write_bytes(pem)
        for name, option in ("in place", "--no-copy"), ("copied", ""):
            with row(lan, name) as folder:
                laptop.check(f"leoronic_map {option} '{JOB.line}' -- *.bin", folder)
        with row(lan, "a TLS socket") as folder, ThreadPoolExecutor() as pool:
            received = pool.submit(helper.check, f"python3 -c {shlex.quote(RECEIVER)}")
            line = f"python3 -c {shlex.quote(SENDER)} {helper.address} *.bin"
            laptop.check(line, folder)
            received.result()
