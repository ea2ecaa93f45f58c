#!/usr/bin/env bash
# Runs all checks of a release, one after the other, and then prints a table of the results.
#
#   tests/release.sh [STEP...]        all steps by default
#
# A failed step does not end the run. A second call skips the steps that have passed with the same files.
# Logs and results are in target/release-check; delete that directory to run everything again.
set -uo pipefail
cd "$(dirname "$0")/.." || exit
logs=target/release-check
# The time that the processes of a stopped step have for cleaning up.
grace_seconds=30
# These would change what the steps check.
unset MAKEFLAGS STAGES SEED SINCE

steps=()
declare -A limits arguments
# NAME MINUTES [ARGUMENT...]: defines a step by its time limit and its arguments for make, by default its name.
define() {
	local name=$1
	steps+=("$name")
	limits[$name]=$2
	shift 2
	arguments[$name]=${*:-$name}
}

define deny 30
stages=$(sed -n 's/^stages=(\(.*\))$/\1/p' tests/gate.sh)
for stage in ${stages:?tests/gate.sh has no line that lists its stages} pages; do
	define "full-$stage" 120 test-full "STAGES=$stage"
done
define simulate 40 simulate MINUTES=10
latest=$(sed -n 's/^\tquorate-[0-9.]*) get_release "$1" \([0-9a-f]*\) ;;$/\1/p' tests/tools.sh | tail -n 1)
define mutants 480 mutants "SINCE=${latest:?tests/tools.sh names no release}"
# Only these steps run again after a page has changed. The clients and the packages run the commands of their pages.
checks_of_pages=' full-pages full-clients full-packages '

[ $# -gt 0 ] || set -- "${steps[@]}"
for step; do
	[[ " ${steps[*]} " == *" $step "* ]] || { echo "no such step: $step; choose from ${steps[*]}" >&2 && exit 2; }
done
command -v pgrep >/dev/null || { echo "pgrep is needed: apt install procps" >&2 && exit 2; }
unshare --pid --fork --mount-proc true || { echo "the steps need namespaces: run this as root" >&2 && exit 2; }
mkdir -p "$logs" && exec 9>"$logs/lock" || exit
flock -n 9 || { echo "another run uses $logs: wait for it, or stop it" >&2 && exit 2; }

# STEP: prints a checksum of the project's files that the step depends on, whether they are committed or not.
tree() {
	local paths=(.)
	[[ $checks_of_pages == *" $1 "* ]] || paths+=(':!*.md')
	git ls-files -z --cached --others --exclude-standard "${paths[@]}" | LC_ALL=C sort -z | xargs -0 sha256sum 2>/dev/null |
		sha256sum | cut -d ' ' -f 1
}

# STEP: sets `result` and `minutes`. A result holds only for the files with which the step began and ended.
recall() {
	local before after
	result='not run' minutes=-
	[ -s "$logs/$1.result" ] || return 0
	read -r before after minutes result <"$logs/$1.result"
	[ "$before" = "$after" ] && [ "$after" = "$(tree "$1")" ] || result='files changed'
}

# STEP: whether a successful step has left something unchecked.
is_incomplete() {
	# `quorate verify` names what it has skipped in a line of text, or in a field of its JSON verdict.
	grep -aqE 'NOT CHECKED|^skipped: |"checks_skipped":\[[^]]' "$logs/$1.log"
}

# SECONDS COMMAND...: the first process of a step's PID namespace. After the command it gives all other processes
# that long to end. When it ends itself, the kernel kills the rest, also those with a Unix session of their own.
supervise() {
	"${@:2}"
	local status=$? deadline=$((SECONDS + $1))
	kill -TERM -1 2>/dev/null
	while kill -0 -1 2>/dev/null && [ $SECONDS -lt $deadline ]; do sleep 0.2; done
	return $status
}

# LEADER: ends a step, and waits for that. The signal spares `unshare` and `supervise`, which ignore it.
stop() {
	local deadline=$((SECONDS + 3 * grace_seconds))
	pkill -TERM -s "$1"
	while kill -0 "$1" 2>/dev/null && [ $SECONDS -lt $deadline ]; do sleep 0.2; done
	pkill -KILL -s "$1"
}

# STEP: runs the step, and saves its result.
run() {
	local before began=$SECONDS leader status=130
	before=$(tree "$1")
	rm -f "$logs/$1.result"
	# The step also ends if this script is killed. A command in the background would otherwise ignore SIGINT and SIGQUIT.
	# shellcheck disable=SC2086
	setsid setpriv --pdeathsig KILL unshare --pid --kill-child --mount-proc \
		bash -c "$(declare -f supervise)"'; supervise "$@"' - $grace_seconds \
		env --default-signal=INT,QUIT,TERM timeout -k $grace_seconds "${limits[$1]}m" make ${arguments[$1]} \
		</dev/null >"$logs/$1.log" 2>&1 9>&- &
	leader=$!
	$is_interrupted || { wait $leader; status=$?; }
	stop $leader
	case $is_interrupted,$status in
	true,*) result=interrupted ;;
	*,0) is_incomplete "$1" && result=incomplete || result=passed ;;
	*,124 | *,137) result='timed out' ;;
	*) result=failed ;;
	esac
	echo "$before $(tree "$1") $(((SECONDS - began + 30) / 60)) $result" >"$logs/$1.result"
}

is_interrupted=false
trap 'is_interrupted=true' INT TERM HUP
for step; do
	recall "$step"
	! $is_interrupted || break
	[ "$result" != passed ] || continue
	echo "$(date +%T) make ${arguments[$step]}"
	run "$step"
	echo "$(date +%T) $result"
done

status=0 row='%-18s %-14s %7s  %s\n'
# shellcheck disable=SC2059
{
	printf "\n$row" step result minutes log
	for step; do
		recall "$step"
		[ "$result" = passed ] || status=1
		[ "$result" = 'not run' ] && log=- || log=$logs/$step.log
		printf "$row" "$step" "$result" "$minutes" "$log"
	done
}
exit $status
