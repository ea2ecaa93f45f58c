#!/usr/bin/env bash
# Writes without a clock, one busy key, and the size of a set, on three local nodes. About a minute.
# Fails if a target is missed, a request fails, or two additions get the same sum.
#
#   benches/changes.sh PROGRAM [KEYS [PORT]]
set -- "$1" "${2:-10000}" "${@:3}"
. "$(dirname "$0")/clusters.sh"

# Runs a load, and prints its operations a second and its median latency in milliseconds.
measure() {
	"$quorate" bench --seconds 2 -o json "$@" >"$work/report" 2>"$work/said" || { cat "$work/said" >&2 && exit 1; }
	python3 - "$work/report" <<-'END'
		import json, sys
		report = json.load(open(sys.argv[1]))
		if report["failed"]:
		    sys.exit(f"requests failed: {report['errors']}")
		print(report["per_second"], report["latencies"][0]["p50_ms"])
	END
}

start
# The loads take turns, and each ratio is taken within a round, so that the machine's changing speed cancels out.
for _ in 1 2 3; do
	measure --op put --keys "$records" >>"$work/put"
	measure --op kv --keys "$records" >>"$work/kv"
	measure --op kv --keys 1 >>"$work/one"
	measure --op add >>"$work/add"
done

missed=0
# compare LOAD BASELINE TARGET NAME
compare() {
	paste "$work/$1" "$work/$2" | awk '{ print $1 / $3 }' | spread "$4, target $3" | tee "$work/ratio"
	awk -v target="$3" '{ exit $(NF - 1) < target }' "$work/ratio" || { echo "  missed" && missed=1; }
}
echo "64 connections; median of three rounds (least-greatest)"
spread "PUT with a clock on $records keys, ops/s" <"$work/put"
compare kv put 0.75 "PUT at /kv/ on $records keys, of that"
compare one put 0.5 "PUT at /kv/ on one key, of that"
compare add put 0.5 "additions to one counter, of that"

echo "one connection"
for members in 10 1000 10000; do
	measure --op insert --members "$members" --connections 1 |
		awk -v members="$members" '{ printf "insertion into a set of %d members: %.0f ops/s, p50 %.2f ms\n", members, $1, $2 }'
done
exit "$missed"
