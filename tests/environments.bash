# Interpreters, virtual environments and Debian systems, for tests/run and .ci/run.
# shellcheck shell=bash
#
# Sourced; defines functions and nothing else. An environment is kept in the user's
# cache between runs, and lies in a temporary directory where there is none to write to.

cache_folder() { # prints where environments are kept: outside the checkout
	local folder=${XDG_CACHE_HOME:-${HOME:-/nonexistent}/.cache}/leoronic-tests
	if mkdir -p "$folder" 2>/dev/null && [[ -w $folder ]]; then
		printf '%s\n' "$folder"
	else
		# One for each user, so that a second run finds it again.
		folder=${TMPDIR:-/tmp}/leoronic-tests-$(id -u)
		mkdir -m 700 "$folder" 2>/dev/null || true
		[[ -O $folder && -w $folder ]] && printf '%s\n' "$folder"
	fi
}

real_python() { # COMMAND MINIMUM: prints its executable, if it runs and is new enough
	local minimum=$2
	# Also what a pyenv shim leads to; a shim without a version fails here.
	"$1" -c "
import sys
if sys.version_info < (${minimum//./, }):
    sys.exit(1)
import sqlite3, venv, multiprocessing
print(sys.executable)" 2>/dev/null </dev/null
}

find_python() { # MINIMUM: prints the first interpreter that will do
	local name
	for name in python3 python3.{11,12,13,10,9,8,7} python; do
		real_python "$name" "$1" && return
	done
	for name in "${PYENV_ROOT:-${HOME:-}/.pyenv}"/versions/*/bin/python; do
		real_python "$name" "$1" && return
	done
	return 1
}

has_system_python() { real_python /usr/bin/python3 3.7 >/dev/null && /usr/bin/python3 -c 'import ensurepip' 2>/dev/null; }

find_version() { # 3.7: prints an interpreter of just that version
	local name
	for name in "python$1" "${PYENV_ROOT:-${HOME:-}/.pyenv}/versions/$1".*/bin/python; do
		if [[ $("$name" -c 'import sys; print("%d.%d" % sys.version_info[:2])' 2>/dev/null) == "$1" ]]; then
			real_python "$name" "$1" && return
		fi
	done
	return 1
}

install_version() { # 3.15: prints an interpreter of that version, installed from conda-forge
	local folder
	folder=$(cache_folder)/python-$1
	if ! real_python "$folder/bin/python" "$1"; then
		type -P micromamba >/dev/null || return 1
		micromamba create -q -y -p "$folder" -c conda-forge "python=$1" >&2 </dev/null
		real_python "$folder/bin/python" "$1"
	fi
}

environment() { # PYTHON NAME REQUIREMENT...: prints the python of an environment that has them
	local python=$1 name=$2 folder key
	shift 2
	folder=$(cache_folder) || {
		echo "no folder for virtual environments; neither a cache nor ${TMPDIR:-/tmp} can be written; set XDG_CACHE_HOME" >&2
		return 1
	}
	# The interpreter and what is asked for are in the name, so that neither goes stale.
	key=$("$python" -c 'import sys; print("%d.%d.%d" % sys.version_info[:3])')
	key=$folder/$key-$name-$(printf '%s\n' "$python" "$@" | cksum | tr -d ' ')
	(
		! type -P flock >/dev/null || flock 9 # Tests that run side by side build it once.
		[[ -e $key/complete ]] && "$key/bin/python" -c '' 2>/dev/null && exit
		make_environment "$python" "$key" "$@"
	) 9>"$key.lock" || return
	printf '%s\n' "$key/bin/python"
}

tests_environment() { # PYTHON PSUTIL: the same for the tests; PSUTIL is psutil, or empty
	environment "$1" "tests${2:+-psutil}" 'pytest>=7' 'pytest-timeout>=2' ${2:+psutil} pytest-xdist
}

make_environment() { # PYTHON FOLDER REQUIREMENT...
	local python=$1 folder=$2 log
	shift 2
	echo "making a virtual environment for $python: $*" >&2
	rm -rf "$folder"
	if ! log=$("$python" -m venv "$folder" 2>&1); then
		printf '%s\n' "$log" "no virtual environment; $python can't make one; on Debian: apt install python3-venv" >&2
		return 1
	fi
	if ! log=$("$folder/bin/python" -m pip install --quiet --no-input --disable-pip-version-check --no-compile "$@" 2>&1 </dev/null); then
		printf '%s\n' "$log" "not installed: $*; pip found no index that has them; connect to one once" >&2
		return 1
	fi
	# The libraries' own tests are never imported. Some other files are not meant to compile.
	(cd "$folder" && bin/python -m compileall -qq -x /tests/ lib) >/dev/null 2>&1 || :
	touch "$folder/complete"
}

debian_root() { # SUITE ARCHITECTURE PACKAGE...: prints the root of a minimal system with them
	local root log
	root=$(cache_folder)/debian$(printf -- '-%s' "$@")
	[[ -d $root ]] || (
		flock 9 # Tests that run side by side build it once.
		[[ ! -d $root ]] || exit 0
		rm -rf "$root.part"
		IFS=,
		if ! log=$(unshare --mount debootstrap --variant=minbase --arch "$2" ${3:+"--include=${*:3}"} "$1" "$root.part" 2>&1); then
			printf '%s\n' "$log" >&2
			exit 1
		fi
		mv "$root.part" "$root"
	) 9>"$root.lock" || return
	printf '%s\n' "$root"
}

# Run a script again in a mount namespace of its own, so that no disk that it mounts outlasts it.
keep_mounts_private() { # SCRIPT ARGUMENT...
	[[ ${TESTS_MOUNTS-} != "$(readlink /proc/self/ns/mnt)" ]] && unshare --mount true 2>/dev/null || return 0
	# shellcheck disable=SC2016 # the inner bash expands them
	exec unshare --mount bash -c 'TESTS_MOUNTS=$(readlink /proc/self/ns/mnt) exec bash "$@"' bash "$@"
}

# A node refuses tasks when its disk stalls for two seconds, which tests beside it can cause.
# So temporary files go to a RAM disk, where one can be mounted after keep_mounts_private.
use_ram_disk() {
	local folder=${TMPDIR:-/tmp}
	[[ ${TESTS_MOUNTS-} == "$(readlink /proc/self/ns/mnt)" && $(stat -f -c %T "$folder") != tmpfs ]] || return 0
	(($(awk '/^MemAvailable/ { print $2 }' /proc/meminfo) > 12 << 20)) || return 0
	folder+=/leo.ram
	mkdir "$folder" 2>/dev/null || :
	if [[ -O $folder && ! -L $folder ]] && mount -t tmpfs -o size=90% tmpfs "$folder" 2>/dev/null; then
		export TMPDIR=$folder
	fi
}
