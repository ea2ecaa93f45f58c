#!/usr/bin/env bash
# Every Redis command on a small and on a large key, alone and in a script; large keys beside other keys, in faults and across sites.
# About ten minutes. Fails if a target is missed. PARTS selects parts of commands.py, and ONLY the lines of commands.txt with this text.
#
#   benches/commands.sh PROGRAM [ENTRIES [PORT]]
set -- "$1" "${2:-100000}" "${@:3}"
. "$(dirname "$0")/clusters.sh"

echo "times with 100 and with $records entries, and their ratio"
for part in ${PARTS:-commands leaderboards listing neighbours restart absence sites}; do
	flags=(-- --memory 512MiB)
	[ "$part" != sites ] || flags=(--sites 2 --site-delay 1)
	start "${flags[@]}"
	python3 "$(dirname "$0")/commands.py" "$part" "$quorate" "$work/$port" "$records" "$port" || missed=1
	if [ "$part" = neighbours ] && grep -rh unreachable "$work/$port" --include '*.log'; then missed=1; fi
	kill "$dev"
	wait "$dev" || true
	rm -r "${work:?}/$port"
done
exit "$missed"
