"""Measuring the cores and memory that a node may use."""

import pytest

from node.running import resources

MIB = 1 << 20
GROUPS = {
    1: ("4:cpu,cpuacct:/a/b\n3:memory:/a/b\n1:name=systemd:/\n0::/\n", "cpu", "memory"),
    2: ("0::/a/b\n", "", ""),
}


@pytest.mark.parametrize("version", [1, 2])
def test_the_limits_of_a_container_are_respected(tmp_path, monkeypatch, version):
    own, cpu, memory = GROUPS[version]
    files = {cpu + "/a/cpu.max": "150000 100000", memory + "/a/memory.max": 256 * MIB}
    files[memory + "/a/memory.current"] = 200 * MIB
    if version == 1:
        files = {cpu + "/a/cpu.cfs_quota_us": 150000, cpu + "/cpu.cfs_quota_us": -1}
        files[memory + "/a/memory.limit_in_bytes"] = 256 * MIB
        files[memory + "/memory.limit_in_bytes"] = (1 << 63) - 4096
        files[memory + "/a/memory.usage_in_bytes"] = 200 * MIB
        files[memory + "/memory.usage_in_bytes"] = 900 * MIB
    files[memory + "/a/memory.stat"] = "active_file 9\ninactive_file %d\n" % (10 * MIB)
    files[memory + "/a/b/memory.max"] = "max"
    for name, text in files.items():
        path = tmp_path / name.lstrip("/")
        path.parent.mkdir(parents=True, exist_ok=True)
        path.write_text("%s\n" % text)
    read = resources.read_kernel_file
    monkeypatch.setattr(resources, "CGROUPS", str(tmp_path))
    monkeypatch.setattr(
        resources,
        "read_kernel_file",
        lambda path: own.encode() if path == "/proc/self/cgroup" else read(path),
    )
    assert resources.measure() == (1, 256 * MIB, 66 * MIB)
