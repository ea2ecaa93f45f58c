#!/usr/bin/env bash
# Writes without a clock, one busy key, and the size of a set, on three local nodes. About a minute.
# Fails if a target is missed, a request fails, or two additions get the same sum.
#
#   benches/changes.sh PROGRAM [KEYS [PORT]]
set -- "$1" "${2:-10000}" "${@:3}"
. "$(dirname "$0")/clusters.sh"

start
# The loads take turns, and each ratio is taken within a round, so that the machine's changing speed cancels out.
for _ in 1 2 3; do
	measure 2 --op put --keys "$records" >>"$work/put"
	measure 2 --op kv --keys "$records" >>"$work/kv"
	measure 2 --op kv --keys 1 >>"$work/one"
	measure 2 --op add >>"$work/add"
done

echo "64 connections; median of three rounds (least-greatest)"
spread "PUT with a clock on $records keys, ops/s" <"$work/put"
judge kv put 0.75 "PUT at /kv/ on $records keys, of that"
judge one put 0.5 "PUT at /kv/ on one key, of that"
judge add put 0.5 "additions to one counter, of that"

echo "one connection"
for members in 10 1000 10000; do
	measure 2 --op insert --members "$members" --connections 1 |
		awk -v members="$members" '{ printf "insertion into a set of %d members: %.0f ops/s, p50 %.2f ms\n", members, $1, $2 }'
done
exit "$missed"
