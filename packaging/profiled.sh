#!/usr/bin/env bash
# A profile-guided release build. It compiles Quorate's crates with counters, runs local clusters under
# load, and compiles them again for what was counted. Needs curl, redis-tools, and the llvm-profdata of
# rustc's LLVM: that of `rustup component add llvm-tools`, that of Debian's llvm-NN, or $PROFDATA.
#
#   packaging/profiled.sh OUTPUT [PORT]
#   packaging/profiled.sh --check          fails, and says what to install, if a tool is missing
set -euo pipefail
output=$(realpath -m -- "$1") base_port=${2:-23000}
cd "$(dirname "$0")/.."
llvm=$(rustc -vV | sed -n 's/^LLVM version: \([0-9]*\).*/\1/p')
profdata=${PROFDATA:-$(command -v "$(rustc --print target-libdir)/../bin/llvm-profdata" || echo "llvm-profdata-$llvm")}
for tool in "$profdata" redis-benchmark curl; do
	command -v "$tool" >/dev/null && continue
	echo "A profile-guided build needs $tool: apt install llvm-$llvm redis-tools curl" >&2 && exit 1
done
[ "$1" != --check ] || exit 0
folder=$PWD/target/profiled

# build FLAG: dependencies are those of `cargo build --release`. The wrapper's path is part of the names
# of functions, so both builds have the same one.
build() {
	printf '#!/usr/bin/env bash\nexec "$@" %q\n' "$1" >"$folder/rustc"
	chmod +x "$folder/rustc"
	# Cargo does not know the flag. The other crates depend on these.
	touch crates/{core,system}/src/lib.rs crates/lua/src/lib.rs
	PROFILE_GUIDED=1 RUSTC_WORKSPACE_WRAPPER=$folder/rustc CARGO_BUILD_BUILD_DIR=$PWD/target \
		cargo build --release --locked --bin quorate --target-dir "$folder"
}

# Trains with ordinary keys. A node writes its counts when it stops, which it does at the end of this subshell.
train() (
	. benches/clusters.sh "$folder/release/quorate" 10000 "$base_port"
	start
	# A new node raises its feature level within this time.
	sleep 5
	"$quorate" strong remove redis/0/ --yes --admin "127.0.0.1:$((port + 1))" >/dev/null
	for op in kv put get; do
		"$quorate" bench --op "$op" --keys 1000 --seconds 3 >/dev/null
	done
	for pipeline in 1 16; do
		redis-benchmark -q -p $((port + 3)) -t set,get,incr -r 1000 -d 100 -n "$records" -c 20 -P "$pipeline" >/dev/null
	done
	redis-benchmark -q -p $((port + 3)) -t hset,sadd,zadd -r 1000 -n 2000 -c 20 >/dev/null
	lines imported/ "$records" | "$quorate" import -
	redis-cli -p $((port + 3)) flushdb >/dev/null
)

# The same for Redis keys on the shard. All nodes have clients, since most commands are forwarded to the leader.
train_shard() (
	. benches/clusters.sh "$folder/release/quorate" 10000 "$base_port"
	start
	# at_all_nodes COMMAND...: runs it with the Redis port of each node at once.
	at_all_nodes() { printf '%s\n' $((port + 3)) $((port + 13)) $((port + 23)) | xargs -P 3 -I PORT "$@" >/dev/null; }
	load() { at_all_nodes redis-benchmark -q -p PORT -r 100000 -d 100 -n "$records" -c 20 "$@"; }
	load -t set,get,incr,lpush,rpop,sadd,hset,zadd
	load -t set,get -P 16 -n $((10 * records))
	load get key:__rand_int__
	load mget key:__rand_int__ key:__rand_int__ key:__rand_int__
	load eval 'redis.call("incr", KEYS[1]) return redis.call("set", KEYS[2], ARGV[1])' 2 n:__rand_int__ s:__rand_int__ value
	seq 1000 | sed 's/.*/multi\nincr n:&\nset s:& value\nexec/' >"$work/transactions"
	at_all_nodes sh -c "redis-cli -p PORT --pipe <'$work/transactions'"
)

rm -rf "$folder" && mkdir -p "$folder"
build "-Cprofile-generate=$folder/counts"
train
train_shard
"$profdata" merge -o "$folder/profile" "$folder/counts"
build "-Cprofile-use=$folder/profile"
install -D "$folder/release/quorate" "$output"
