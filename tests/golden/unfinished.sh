#!/bin/sh
# Makes unfinished-0.7.0.tgz: the data directories of three nodes that were killed in the middle of their work.
# The expected contents are in tests/cluster/membership/released/unfinished.rs. Its test fails if the kill has left no
# open intent; then run this again. Needs redis-cli.
# shellcheck disable=SC2046
set -eu
cd "$(dirname "$0")/../.."
release=0.7.0 net=127.1.81
. tests/golden/redis.sh
. tests/golden/nodes.sh

for n in 1 2 3; do start $n; done
ready 1 2 3
"$program" strong set redis/0/ --admin $net.1:8081
"$program" cache set redis/1/ --size 1GiB --admin $net.1:8081
redis 1 -n 1 MSET $(each 'page-& text-&' 100)
redis 2 -n 1 SET lasting text EXAT $expiry
redis 1 RPUSH jobs job-1 job-2 job-3

# Each client moves units from one key to another, and prints how many it has moved.
mkdir answers
for i in $(seq 16); do
	redis $((i % 3 + 1)) -r -1 EVAL "redis.call('DECR', KEYS[1]) return redis.call('INCR', KEYS[2])" 2 "from-$i" "to-$i" \
		>"answers/$i" 2>/dev/null &
done
for i in $(seq 16); do
	until [ "$(wc -l <"answers/$i")" -ge 10 ]; do sleep 0.1; done
done

# The element stays taken for a second, since its client neither pops again nor leaves.
{ echo LPOP jobs && sleep 3; } | redis 1 >popped &
until [ -s popped ]; do sleep 0.01; done
kill -STOP $(cat n?.pid)
for n in 1 2 3; do end $n KILL; done
wait
pack unfinished n1 n2 n3 answers
