#!/usr/bin/env bash
# What a following backup costs three local nodes, how long its rounds take, and the undo of a flush. The goal is 0.9 of
# the throughput without it. The follower shares the machine. About seven minutes.
#
#   [ROUNDS=3] benches/following.sh PROGRAM [KEYS [PORT]]
set -- "$1" "${2:-100000}" "${@:3}"
. "$(dirname "$0")/clusters.sh"
export QUORATE_ADMIN_ENDPOINTS=127.0.0.1:$((port + 1))
TIMEFORMAT='  %1R s'

# shellcheck disable=SC2119 # The cluster has its default settings.
start
lines old/ "$records" | "$quorate" import - 2>/dev/null
# Nodes stop recording their commits 30 s after the last follower. Both loads get that rest.
load() { sleep 30 && measure 15 --op put --keys "$records" --connections 64; }
status() { "$quorate" backup "$backup" --status "$@" 2>/dev/null; }

for round in $(seq "${ROUNDS:-3}"); do
	load >>"$work/alone"
	backup=$work/backup$round
	"$quorate" backup "$backup" --follow 2>"$work/follower" &
	follower=$!
	until status >/dev/null; do sleep 0.5; done
	load >>"$work/followed"
	status | python3 -c 'import json, sys; print(json.load(sys.stdin)["round_seconds"])' >>"$work/rounds"
	moment=$(date -u +%FT%T.%3NZ)
	kill "$follower" && wait "$follower"
	if grep missed "$work/follower"; then exit 1; fi
done
judge followed alone 0.9 "PUTs with a follower"
spread "seconds of a round under that load" <"$work/rounds"

"$quorate" delete --prefix old/ --yes 2>/dev/null
echo "the undo of $records deletes"
time "$quorate" undo "$backup" --at "$moment" --prefix old/ --save "$work/saved" --yes >/dev/null 2>"$work/undo"
grep -qx "$records keys put back" "$work/undo"
exit $missed
