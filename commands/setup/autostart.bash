# shellcheck shell=bash disable=SC2154 # the launcher sets leoronic__spelling
# Part of the script `leoronic`: --install and --uninstall, which make a node start with the machine.
#
# If systemd runs a manager for this user, --install writes a user unit; otherwise, or with --cron, it adds an @reboot line
# to the user's crontab. Either records the current directory, PATH and LEORONIC_* settings, and replaces the other.
#
# Nothing is written without --yes, and installing twice is the same as installing once. Units and crontab lines that
# lack our MARK belong to someone else and are never changed.

MARK='# leoronic --install'
UNIT=leoronic.service
CRON_BYTES_MAX=990 # cron cuts a command off at about 1000
# The LEORONIC_* names that Leoronic itself sets, as in node/config/setting_slips.py.
NOT_SETTINGS=' ID TASK_ID RUN ATTEMPT NODE STORAGE WORKSPACE BORROWED POOL_CALL POOL_ENVIRONMENT JOB DONE FAILED VIEW_ROOT LIMITS POOL_WAY GPU OLDER_PROCESSOR PROGRAMS '

UNITS=''       # the directory of the user's units
ASSIGNMENTS=() # NAME=VALUE for the node's environment
LAUNCHER=()    # the words that run `leoronic`
ROLE=()        # the options that start a ghost; empty for a comrade

autostart() { # --install [--yes] [--cron] [--ghost [X]] | --uninstall
	local action=$1 is_confirmed='' uses_cron='' word=''
	for word in "${@:2}"; do
		case ${#ROLE[@]}:$word in
		?:--yes) is_confirmed=yes ;;
		?:--cron) uses_cron=yes ;;
		0:--ghost | 1:[0-9]*) ROLE+=("$word") ;;
		*) die 100 "unknown argument: $word"$'\n'"usage: ${leoronic__spelling%?} --install [--yes] [--cron] [--ghost [X]]" ;;
		esac
	done
	[[ -n ${HOME-} ]] || die 100 'HOME is not set; it is needed to find your units and crontab'
	UNITS=${XDG_CONFIG_HOME:-$HOME/.config}/systemd/user
	if [[ $action == --install ]]; then
		install_autostart "$is_confirmed" "$uses_cron"
	else
		uninstall_autostart
	fi
}

install_autostart() { # IS_CONFIRMED USES_CRON
	local text=''
	collect_environment
	choose_launcher
	check_settings
	if [[ -z $2 ]] && systemctl --user show-environment &>/dev/null; then
		text=$(unit_text)
		check_utf8 "$text"
		[[ -z $1 ]] || { install_unit "$text" && { uninstall_cron || :; } && return; }
		printf '%s:\n\n%s\n\n' "$UNITS/$UNIT" "$text"
		explain_linger
	elif type -P crontab >/dev/null; then
		text=$(cron_line) || exit
		[[ -z $1 ]] || { install_cron "$text" && { uninstall_unit || :; } && return; }
		printf 'A line for your crontab:\n\n%s\n\n' "$text"
	else
		die 111 'found neither a systemd user manager nor crontab; install cron, or use your own init system'
	fi
	echo "Nothing was written. To install this: ${leoronic__spelling%?} --install --yes${2:+ --cron}${ROLE[0]+ ${ROLE[*]}}"
}

uninstall_autostart() {
	local was_installed=''
	uninstall_unit && was_installed=yes
	uninstall_cron && was_installed=yes
	if [[ -n $was_installed ]]; then
		echo "A node that is running continues; stop it with: ${leoronic__spelling}stop"
	else
		echo 'Found nothing that --install wrote; nothing was changed.'
	fi
}

collect_environment() {
	local name=''
	check_one_line 'the working directory' "$PWD"
	check_one_line "the program's folder" "$PROGRAM"
	for name in PATH "${!LEORONIC_@}"; do
		[[ -n ${!name-} && $NOT_SETTINGS != *" ${name#LEORONIC_} "* ]] || continue
		check_one_line "$name" "${!name}"
		ASSIGNMENTS+=("$name=${!name}")
	done
}

# The Debian package's AppArmor profile attaches only if its command is executed, not if bash is given the script.
# systemd refuses a program with quotes or backslashes in its path, so a package at an unusual path is left to bash.
choose_launcher() {
	local command=${PROGRAM%/*/*}/bin/leoronic
	LAUNCHER=("$BASH" "$PROGRAM/leoronic")
	if [[ -e $PROGRAM/installed && -x $command && $command != *[![:alnum:]/._-]* ]]; then
		LAUNCHER=("$command")
	fi
}

check_one_line() { # NAME TEXT
	[[ $2 != *[$'\n\r']* ]] || die 100 "$1 is $(printf %q "$2"); a unit or a crontab cannot hold a line break"
}

# At boot nobody would see a message about a setting, so it has to come now. --help reads them as a start does.
check_settings() {
	! find_python || (become comrade --help >/dev/null) || die $? 'nothing was installed'
}

# Versions of bash disagree about quotes, backslashes and & in ${text//a/b}, so this goes character by character.
replace() { # TEXT CHARACTER REPLACEMENT [CHARACTER REPLACEMENT]...
	local LC_ALL=C pairs=("${@:2}") character='' at=0 pair=0
	for ((at = 0; at < ${#1}; at++)); do
		character=${1:at:1}
		for ((pair = 0; pair < ${#pairs[@]}; pair += 2)); do
			[[ ${1:at:1} != "${pairs[pair]}" ]] || character=${pairs[pair + 1]}
		done
		printf '%s' "$character"
	done
}

# ---- systemd

quote_for_unit() { # TEXT
	printf '"%s"' "$(replace "$1" "\\" "\\\\" '"' '\"' % %%)"
}

check_utf8() { # TEXT
	[[ -z $PYTHON ]] || printf '%s' "$1" | "$PYTHON" -IS -c 'import sys; sys.stdin.buffer.read().decode()' 2>/dev/null ||
		die 100 'nothing was installed: systemd needs UTF-8, and a path or a setting is in another encoding; rename it'
}

unit_text() {
	local word='' command='' end=''
	printf '%s\n' "$MARK" '[Unit]' 'Description=Leoronic, a task queue' '' '[Service]'
	# systemd would drop a blank at the end of this line, and join the next line to a backslash.
	[[ $PWD != *[[:space:]\\] ]] || end=/
	printf 'WorkingDirectory=%s\n' "${PWD//%/%%}$end"
	for word in "${ASSIGNMENTS[@]}"; do printf 'Environment=%s\n' "$(quote_for_unit "$word")"; done
	for word in "${LAUNCHER[@]}" ${ROLE[@]+"${ROLE[@]}"}; do
		command+=" $(quote_for_unit "$(replace "$word" '$' '$$')")"
	done
	printf 'ExecStart=%s\n' "${command# }"
	# The node stops its own tasks, and outlives one that runs out of memory. Exit 100 means a wrong setting or a node
	# that is already running, which a restart would not fix.
	printf '%s\n' KillMode=mixed OOMPolicy=continue TimeoutStopSec=10
	printf '%s\n' Restart=on-failure RestartSec=5 RestartPreventExitStatus=100
	printf '%s\n' '' '[Install]' 'WantedBy=default.target'
}

is_our_unit() {
	local line=''
	[[ -f $UNITS/$UNIT ]] && IFS='' read -r line <"$UNITS/$UNIT" && [[ $line == "$MARK" ]]
}

install_unit() { # TEXT
	local path=$UNITS/$UNIT
	[[ ! -e $path ]] || is_our_unit || die 100 "$path exists and was not written by --install; move it away first"
	{ mkdir -p -- "$UNITS" && printf '%s\n' "$1" >|"$path.new" && mv -f -- "$path.new" "$path"; } ||
		die 111 "cannot write $path"
	systemctl --user daemon-reload || die 111 "wrote $path, but systemctl --user daemon-reload failed"
	systemctl --user enable "$UNIT" || die 111 "wrote $path, but systemctl --user enable failed"
	printf 'Wrote and enabled %s\nTo start it now: systemctl --user start leoronic\n' "$path"
	[[ $(loginctl show-user "$(id -un)" --property=Linger --value 2>/dev/null) == yes ]] || explain_linger
}

explain_linger() {
	# shellcheck disable=SC2016 # the user's shell expands it
	echo 'It runs only while you are logged in. To run it from boot: sudo loginctl enable-linger $USER'
	echo 'Without sudo, add --cron instead.'
}

uninstall_unit() {
	is_our_unit || return 1
	systemctl --user disable "$UNIT" &>/dev/null || rm -f -- "$UNITS/default.target.wants/$UNIT"
	rm -f -- "$UNITS/$UNIT" || die 111 "cannot remove $UNITS/$UNIT"
	systemctl --user daemon-reload &>/dev/null || :
	printf 'Removed %s\n' "$UNITS/$UNIT"
}

# ---- cron

# Most crons end a command at a plain % and remove the backslash of \%; BusyBox's does neither. Outside of quotes, \%
# suits both. Debian's also halves a pair of backslashes, so every backslash ends a quoted part.
quote_for_cron() { # TEXT
	printf "'%s'" "$(replace "$1" "'" "'\\''" "\\" "\\''" % "'\\%'")"
}

cron_line() {
	local LC_ALL=C line='' word='' options=(--background)
	((${#ROLE[@]} == 0)) || options=("${ROLE[@]}")
	line="@reboot cd $(quote_for_cron "$PWD") &&"
	for word in "${ASSIGNMENTS[@]}"; do line+=" ${word%%=*}=$(quote_for_cron "${word#*=}")"; done
	line+=' exec'
	for word in "${LAUNCHER[@]}"; do line+=" $(quote_for_cron "$word")"; done
	line+="$(printf ' %q' "${options[@]}") >/dev/null 2>&1 $MARK"
	((${#line} <= CRON_BYTES_MAX)) ||
		die 100 "the line for cron has ${#line} bytes, and the limit is $CRON_BYTES_MAX; shorten PATH or a setting"
	printf '%s' "$line"
}

# Set `crontab` to the user's crontab, and `others` to the same without our line.
read_crontab() {
	local line='' error=''
	crontab='' others=''
	if ! crontab=$(crontab -l 2>/dev/null && echo .); then
		error=$(LC_ALL=C crontab -l 2>&1 >/dev/null) || :
		[[ $error == *'no crontab for'* || $error == *"can't open"*'No such file'* ]] # the second is BusyBox
		return
	fi
	crontab=${crontab%.}
	[[ -n $crontab ]] || return 0
	while IFS='' read -r line; do
		[[ $line == '@reboot '*" $MARK" ]] || others+=$line$'\n'
	done <<<"${crontab%$'\n'}"
}

write_crontab() { # TEXT
	printf '%s' "$1" | crontab - || die 111 'crontab refused the change; your crontab is unchanged'
}

install_cron() { # LINE
	local crontab='' others=''
	read_crontab || die 111 "cannot read your crontab, so nothing was changed: $(crontab -l 2>&1)"
	write_crontab "$others$1"$'\n'
	echo 'Added a line to your crontab. The node starts at the next boot.'
}

uninstall_cron() {
	local crontab='' others=''
	type -P crontab >/dev/null && read_crontab && [[ ${crontab%$'\n'} != "${others%$'\n'}" ]] || return 1
	write_crontab "$others"
	echo 'Removed the line from your crontab.'
}
