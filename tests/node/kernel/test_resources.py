"""Measuring the cores and memory that a node may use."""

import pytest

from node.kernel import load, resources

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


def with_zfs(folder, monkeypatch, size, c_min, host=8000):
    """Stand in for a machine with 8000 MiB, of which the kernel calls 500 available."""
    kib = {"MemTotal": 8000 << 10, "MemAvailable": 500 << 10, "SwapFree": 7 << 10}
    rows = {"c_min": c_min, "size": size, "data_size": 1, "memory_all_bytes": host}
    (folder / "meminfo").write_text("".join("%s:  %d kB\n" % x for x in kib.items()))
    (folder / "arcstats").write_text(
        "9 1 0x01 147 39984 5064 8812\nname                            type data\n"
        + "".join(f"{name:31} 4    {mib * MIB}\n" for name, mib in rows.items())
    )
    monkeypatch.setattr(resources, "MEMINFO", str(folder / "meminfo"))
    monkeypatch.setattr(resources, "ZFS_CACHE", str(folder / "arcstats"))
    monkeypatch.setattr(resources, "CGROUPS", str(folder))


@pytest.mark.parametrize(
    "size, c_min, host, free",
    [
        pytest.param(4000, 250, 8000, 4250, id="large"),
        pytest.param(100, 250, 8000, 500, id="below-its-minimum"),
        pytest.param(9000, 250, 8000, 8000, id="at-most-all"),
        pytest.param(4000, 250, 64000, 500, id="of-a-containers-host"),
    ],
)
def test_the_cache_that_zfs_gives_back_is_free(
    tmp_path, monkeypatch, size, c_min, host, free
):
    with_zfs(tmp_path, monkeypatch, size, c_min, host)
    assert resources.measure()[1:] == (8000 * MIB, free * MIB)
    assert resources.spare_memory() == (free * MIB, 7 * MIB)
    assert load.sample(str(tmp_path)).memory_free == free * MIB


def test_the_cache_of_zfs_does_not_raise_a_cgroups_limit(tmp_path, monkeypatch):
    with_zfs(tmp_path, monkeypatch, size=4000, c_min=250)
    monkeypatch.setattr(resources, "_cgroups", lambda controller: [str(tmp_path)])
    (tmp_path / "memory.max").write_text(str(2000 * MIB))
    (tmp_path / "memory.current").write_text(str(300 * MIB))
    assert resources.measure()[1:] == (2000 * MIB, 1700 * MIB)
