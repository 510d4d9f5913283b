# shellcheck shell=bash
# Part of the script `leoronic`: a temporary node, so that `run` and `map` work on a machine that has never had one.
#
# The node listens on loopback only, looks for no peers, and keeps its cookie and state in one temporary folder. It is
# stopped, and the folder is removed, however the script ends. Only its receipts stay (node/config/homes.py).

TEMPORARY='' # the folder
PORT_ATTEMPTS=100
STOP_POLLS=500 # of 20 ms each; a node stops within 2 s

# Help needs no node, and tasks that nobody waits for would be lost with a temporary one.
needs_temporary_node() { # ARGUMENT...
	local word=''
	[[ $* != --help && $* != -h ]] || return 1
	for word in "$@"; do
		[[ $word != --no-w* ]] || return 1
		[[ $word != -- && $word != ::: ]] || break
	done
}

# Start the node, and point the functions at it.
start_temporary_node() {
	local output='' line='' parent=${TMPDIR:-/var/tmp} # /tmp is often held in memory, and inputs may be large
	find_python || offer_python
	[[ -w $parent ]] || parent=/tmp
	TEMPORARY=$(mktemp -d "$parent/leoronic.XXXXXX") || die 111 'cannot create a temporary folder; set TMPDIR'
	TEMPORARY=$(readlink -f -- "$TEMPORARY")
	trap 'warn_of_waiting_job $?; stop_temporary_node' EXIT
	trap 'exit 130' INT
	# Descriptor 36 closes even if this script is killed outright.
	exec 36> >(exec &>/dev/null && trap '' INT TERM HUP && { read -r _ || stop_temporary_node; })
	LEORONIC_HOME=$TEMPORARY/state
	output=$(launch_temporary_node 2>&1 </dev/null) || die $? "cannot start a temporary node: ${output//leoronic: /}"
	while IFS='' read -r line; do # of all that it has said, only its doubts about settings matter
		[[ ${line^^} != 'LEORONIC: LEORONIC_'* ]] || say "${line#leoronic: }"
	done <<<"$output"
	say 'using a temporary node, on this machine only'
	# shellcheck disable=SC2154 # the launcher sets it
	say "to add machines: ${leoronic__spelling%?} --background; ${leoronic__spelling}join USER@HOST"
}

# A job that waits for a disk would stay on any other node.
warn_of_waiting_job() { # EXIT_CODE
	[[ $1 == 1 && $(leoronic_get_queue --json 2>/dev/null </dev/null) =~ 'the disk at '|'a disk has refused ' ]] || return 0
	say "the job ends with this temporary node. To keep the next one, first type: ${leoronic__spelling%?} --background"
}

launch_temporary_node() {
	local port='' attempt=0
	trap '' INT # a node that is halfway up could not be found and stopped
	for ((attempt = 0; attempt < PORT_ATTEMPTS; attempt++)); do
		port=$((20000 + RANDOM % 12000)) # below the range that the kernel hands out
		(: <>"/dev/tcp/127.0.0.1/$port") 2>/dev/null || break
	done
	mkdir "$TEMPORARY/work" && cd "$TEMPORARY/work" || return 111
	LEORONIC_HOME=$LEORONIC_HOME LEORONIC_COOKIE_FILE=$TEMPORARY/cookie LEORONIC_PYTHON=$PYTHON \
		LEORONIC_ADDRESS=127.0.0.1 LEORONIC_PORT=$port LEORONIC_DISCOVERY=off LEORONIC_PEERS='' leoronic__temporary=1 \
		"$BASH" "$PROGRAM/leoronic" --background
}

stop_temporary_node() {
	local _port='' _token='' _pid='' poll=0
	trap '' INT TERM HUP
	if leoronic__read_control 2>/dev/null <"$TEMPORARY/state/control" && kill "$_pid" 2>/dev/null; then
		# The node is not our child, so `wait` does not apply. A zombie has no working directory.
		while [[ -e /proc/$_pid/cwd ]] && ((poll++ < STOP_POLLS)); do sleep 0.02; done
	fi
	rm -rf -- "$TEMPORARY"
}
