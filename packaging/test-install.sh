#!/bin/sh
# Installs the last commit with cargo, from a git address and from the packaged crates, and uses each
# program after its sources are gone. Flags go to `cargo install`. The packaged crates need Perl.
#
#   packaging/test-install.sh [--debug]
set -eu
project=$(cd "$(dirname "$0")/.." && pwd)
work=$(mktemp -d) dev=
trap '[ -z "$dev" ] || kill "$dev"; wait; rm -rf "$work"' EXIT
export CARGO_TARGET_DIR="${CARGO_TARGET_DIR:-$work/target}"
cd "$work"

git clone -q "$project" clone
cargo install --quiet --locked --git "file://$work/clone" --root from-git quorate "$@"
cargo package --quiet --workspace --no-verify --exclude-lockfile --manifest-path clone/Cargo.toml --target-dir packed
# No registry has the crates, so each unpacked one stands in for its name.
for file in packed/package/*.crate; do
	name=$(basename "${file%-*}")
	mkdir -p "crates/$name"
	tar -xf "$file" -C "crates/$name" --strip-components 1
	[ "$name" = quorate ] || set -- "$@" --config "patch.crates-io.$name.path='$work/crates/$name'"
done
cp clone/Cargo.lock crates/quorate
cargo install --quiet --path crates/quorate --root from-crate "$@"
rm -rf clone crates packed

get() {
	curl -sf --retry 60 --retry-delay 1 --retry-all-errors "http://127.0.0.1:$1"
}

for root in from-git from-crate; do
	port=24000
	while ss -Htan "sport >= $port and sport < $((port + 30))" | grep -q .; do port=$((port + 30)); done
	"$root/bin/quorate" dev --dir "$root/data" --base-port "$port" >/dev/null &
	dev=$!
	get "$port/readyz" >/dev/null
	curl -sf -X PUT -d world "http://127.0.0.1:$port/kv/hello" >/dev/null
	[ "$(get "$((port + 10))/kv/hello")" = world ]
	get "$((port + 1))/" | grep -q console/app.js
	get "$((port + 1))/console/app.js" | grep -q import
	kill "$dev"
	wait "$dev"
	dev=
	echo "ok: $root serves values and the console"
done
