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
unset MAKEFLAGS STAGES SEED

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
define check-macos 60
stages=$(sed -n 's/^stages=(\(.*\))$/\1/p' tests/gate.sh)
for stage in ${stages:?tests/gate.sh has no line that lists its stages}; do
	define "full-$stage" 180 test-full "STAGES=$stage"
done
define test-applications 120
define test-largest 90
define first-steps 90
define image 90
define simulate 90 simulate MINUTES=30
define simulate-huge-keys 60 simulate MINUTES=15 TEST=new_seeds_of_huge_keys
define soak-simulation 360
define soak-nodes 150
define faults 90
define bench 90
define bench-waits 60
define bench-huge 90
define mutants 720

[ $# -gt 0 ] || set -- "${steps[@]}"
for step; do
	[[ " ${steps[*]} " == *" $step "* ]] || { echo "no such step: $step; choose from ${steps[*]}" >&2 && exit 2; }
done
command -v pgrep >/dev/null || { echo "pgrep is needed: apt install procps" >&2 && exit 2; }
mkdir -p "$logs" && exec 9>"$logs/lock" || exit
flock -n 9 || { echo "another run uses $logs: wait for it, or stop it" >&2 && exit 2; }

# Prints a checksum of the project's files, whether they are committed or not.
tree() {
	git ls-files -z --cached --others --exclude-standard | LC_ALL=C sort -z | xargs -0 sha256sum 2>/dev/null |
		sha256sum | cut -d ' ' -f 1
}

# STEP: sets `result` and `minutes`. A result holds only for the files with which the step began and ended.
recall() {
	local before after
	result='not run' minutes=-
	[ -s "$logs/$1.result" ] || return 0
	read -r before after minutes result <"$logs/$1.result"
	[ "$before" = "$after" ] && [ "$after" = "$(tree)" ] || result='files changed'
}

# STEP: whether a successful step has left something unchecked.
is_incomplete() {
	# The first steps run in a clone, which lacks uncommitted changes.
	[ "$1" != first-steps ] || git status --porcelain | sed 's/^/NOT CHECKED, since it is not committed: /' >>"$logs/$1.log"
	# `quorate verify` names what it has skipped in a line of text, or in a field of its JSON verdict.
	grep -aqE 'NOT CHECKED|^skipped: |"(checks_|mirrors_)?skipped":(\[[^]]|")' "$logs/$1.log"
}

# LEADER: ends all processes of the leader's Unix session. A process group would miss those that run under `timeout`.
stop() {
	local deadline=$((SECONDS + grace_seconds))
	pkill -TERM -s "$1"
	while pgrep -s "$1" >/dev/null && [ $SECONDS -lt $deadline ]; do sleep 0.2; done
	pkill -KILL -s "$1"
}

# STEP: runs the step, and saves its result.
run() {
	local before began=$SECONDS leader status=130
	before=$(tree)
	rm -f "$logs/$1.result"
	# A command in the background would otherwise ignore SIGINT and SIGQUIT.
	# shellcheck disable=SC2086
	setsid env --default-signal=INT,QUIT timeout -k $grace_seconds "${limits[$1]}m" make ${arguments[$1]} </dev/null >"$logs/$1.log" 2>&1 9>&- &
	leader=$!
	$is_interrupted || { wait $leader; status=$?; }
	stop $leader
	case $is_interrupted,$status in
	true,*) result=interrupted ;;
	*,0) is_incomplete "$1" && result=incomplete || result=passed ;;
	*,124 | *,137) result='timed out' ;;
	*) result=failed ;;
	esac
	echo "$before $(tree) $(((SECONDS - began + 30) / 60)) $result" >"$logs/$1.result"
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
