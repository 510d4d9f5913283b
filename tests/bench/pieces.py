"""map --pipepart beside GNU parallel, and beside the laptop alone (needs root).

    bash tests/run --bench pieces
    PIECES_SENT_MB="10" PIECES_TIMED_MB="" bash tests/run --bench pieces

Every result is compared with that of the same program on the whole file.
"""

import os

from tests.bench import testbed
from tests.bench.views import called_s
from tests.support.machines.bare_lan import CALLER, Setup, bare_lan
from tests.support.samples.record_files import FORMATS

FILTERS = {  # Each goes wrong if a record is cut, or a header is missing.
    "csv": 'NR == 1 { for (i = 1; i <= NF; i++) at[$i] = i } $at["name"] ~ /^aaa/',
    "fasta": "/^>/ { name = $0 } /^AAAAA/ { print name }",
    "fastq": "NR % 4 == 1 { name = $0 } NR % 4 == 2 && /^AAAAA/ { print name }",
}


def sent_by(tool, kind, data):
    """Return the MB that a drained machine sends to two others for one job."""
    form, task = FORMATS[kind], "awk -F, -f filter"
    with testbed.Testbed(3) as bed:
        (bed.folder / "data").write_bytes(data)
        (bed.folder / "filter").write_text(FILTERS[kind])
        if tool == "parallel":
            line = bed.start_ssh().replace(f"{testbed.SLOTS}/:,", "")
            source = "<data" if kind == "fastq" else ":::: data"
            line += f" -k --basefile filter --block 1M {form.theirs} {task} {source}"
        else:
            for machine in bed.machines[1:] if tool == "viewless" else ():
                machine.env["LEORONIC_VIEW"] = "off"
            bed.start_leoronic()
            bed.run("leoronic_drain")
            line = "leoronic_map --programs any --pipepart data --block 1M "
            line += f"{form.ours} {task}"
        before = bed.sent_bytes()
        bed.run(f"{line} >../out; test -s ../out; {task} data | cmp - ../out")
        return f"{(bed.sent_bytes() - before) / 1e6:.1f}"


def timed(megabytes):
    """Return the seconds alone and with two bare machines, and the MB sent."""
    laptop_setup, others = CALLER._replace(share=0.72), [Setup(share=0.36)] * 2
    with bare_lan(*others, first=laptop_setup, is_drained=False) as lan:
        laptop, folder = lan.first, lan.first.folder("work")
        (folder / "data").write_bytes(FORMATS["fastq"].make(megabytes * 10**6))
        alone_s = called_s(laptop, folder, "gzip -9 <data >/dev/null")
        before = laptop.sent_bytes()
        line = "leoronic_map --pipepart data --record-lines 4 gzip -9 >../out.gz"
        seconds = called_s(laptop, folder, line)
        sent = (laptop.sent_bytes() - before) / 1e6
        laptop.check("zcat ../out.gz | cmp - data", folder)
    return f"{alone_s:.1f}", f"{seconds:.1f}", f"{alone_s / seconds:.2f}", f"{sent:.1f}"


def measure():
    """Print the tables."""
    if testbed.missing():
        print("pieces: " + testbed.missing())
        return
    print("| file | MB | GNU parallel | with views | without |\n|" + "---|" * 5)
    for size in os.environ.get("PIECES_SENT_MB", "10 100").split():
        for kind, form in FORMATS.items():
            data = form.make(int(size) * 10**6)
            sent = [sent_by(t, kind, data) for t in ("parallel", "views", "viewless")]
            print("| %s |" % " | ".join([kind, size, *sent]), flush=True)
    print("\n| MB | alone, s | cluster, s | speed-up | sent, MB |\n|" + "---|" * 5)
    for size in os.environ.get("PIECES_TIMED_MB", "50 300").split():
        print("| %s |" % " | ".join([size, *timed(int(size))]), flush=True)
