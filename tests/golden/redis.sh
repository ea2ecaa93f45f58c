# shellcheck shell=sh disable=SC2046,SC2154
# Writes what 0.4.0 added, for cluster.sh and sites.sh. The expected contents are in
# tests/cluster/membership/released/redis_keys.rs.

# The first second of the year 2100.
expiry=4102444800

# NODE COMMAND...; fails if the reply is an error.
redis() {
	host=$net.$1 && shift
	redis-cli -e -h "$host" -p 8083 "$@"
}

# Prints PATTERN for each number that `seq` gives for the other arguments. & is the number.
each() {
	pattern=$1 && shift
	seq "$@" | sed "s/.*/$pattern/"
}

# Creates keys that begin with PREFIX. Those with 500 entries are stored as a head and rows.
fill() {
	redis 1 HSET "$1-large-hash" $(each 'entry-& value-&' 500)
	redis 1 HINCRBY "$1-large-hash" visits 7
	redis 1 EXPIREAT "$1-large-hash" $((expiry - 1000))
	# This one begins small, and gains rows as it grows.
	for first in $(seq 1 50 500); do
		redis 2 SADD "$1-large-set" $(each 'entry-&' "$first" $((first + 49)))
	done
	redis 2 EXPIREAT "$1-large-set" $expiry
	redis 1 ZADD "$1-large-scores" $(each '& entry-&' 500)
	for name in deleted expired shrunk; do
		redis 1 SADD "$1-$name" $(each 'entry-&' 500)
	done
	redis 1 ZADD "$1-scores" 1.5 ann 2 bob -inf cy 4 di
	redis 1 INCRBY "$1-hits" 7
	redis 1 EXPIREAT "$1-hits" $expiry
	redis 1 -n 1 SET "$1-database" one
}

# Changes the keys that `fill PREFIX` has created, and runs scripts.
edit() {
	redis 2 HDEL "$1-large-hash" $(each 'entry-&' 7 7 500)
	redis 2 HSET "$1-large-hash" entry-1 replaced
	redis 2 HINCRBY "$1-large-hash" visits -2
	redis 1 HINCRBY "$1-large-hash" reset 9
	redis 2 HDEL "$1-large-hash" reset
	redis 1 HINCRBY "$1-large-hash" reset 1
	redis 2 EXPIREAT "$1-large-hash" $expiry
	redis 1 SREM "$1-large-set" $(each 'entry-&' 7 7 500)
	redis 1 PERSIST "$1-large-set"
	redis 2 ZREM "$1-large-scores" $(each 'entry-&' 7 7 500)
	redis 2 ZINCRBY "$1-large-scores" 1000.5 entry-1
	redis 2 EXPIREAT "$1-large-scores" $expiry
	redis 2 DEL "$1-deleted"
	redis 2 PEXPIRE "$1-expired" 100
	redis 2 SREM "$1-shrunk" $(each 'entry-&' 2 500)
	redis 2 ZINCRBY "$1-scores" 1.25 ann
	redis 2 ZREM "$1-scores" di
	redis 2 DECRBY "$1-hits" 2
	redis 2 -n 15 HSET "$1-database" number fifteen
	script=$(redis 1 SCRIPT LOAD "return redis.call('HINCRBY', KEYS[1], 'runs', ARGV[1])")
	redis 2 EVALSHA "$script" 1 "$1-large-hash" 3
	redis 1 EVAL "redis.call('SET', KEYS[1], cjson.encode({1, 2}), 'EXAT', $expiry)" 1 "$1-scripted"
}
