# shellcheck shell=sh disable=SC2046,SC2154
# Writes what 0.7.0 added, for cluster.sh and sites.sh. The expected contents are in
# tests/cluster/membership/released/strong_keys.rs.

# Creates a lock, a counter, a list, a stream and a sorted set with an index. They begin with PREFIX, which is strong.
fill_strong() {
	redis 1 SET "$1-lock" owner NX EXAT "$expiry"
	redis 2 INCRBY "$1-id" 41
	redis 1 RPUSH "$1-jobs" $(each 'job-&' 500)
	for i in 1 2 3 4; do redis 2 XADD "$1-events" "$i-0" number $i; done
	redis 1 XGROUP CREATE "$1-events" workers 0
	redis 2 ZADD "$1-delayed" $(each '& job-&' 2000)
}

# Changes the keys that `fill_strong PREFIX` has created. The move and the script are transactions.
edit_strong() {
	redis 2 LPOP "$1-jobs" 2
	redis 1 LMOVE "$1-jobs" "$1-active" LEFT RIGHT
	redis 2 EVAL "redis.call('INCR', KEYS[1]) redis.call('ZPOPMIN', KEYS[2])" 2 "$1-id" "$1-delayed"
	redis 1 XREADGROUP GROUP workers ann COUNT 2 STREAMS "$1-events" '>'
	redis 2 XACK "$1-events" workers 1-0
	redis 2 XDEL "$1-events" 4-0
}

# KEY FIRST LAST: pushes elements of 64 KiB, each of which is its number with leading zeros. More than 128 make a huge key.
push_large() {
	for i in $(seq "$2" "$3"); do
		printf %065536d "$i" | redis 1 -x RPUSH "$1"
	done
}
