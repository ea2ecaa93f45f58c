# shellcheck shell=sh disable=SC2154
# Runs nodes of $release in a temporary directory, for cluster.sh and sites.sh. Node N listens at
# $net.N, and keeps its files in the current directory.
tests/tools.sh "quorate-$release"
program=$(pwd)/target/tools/bin/quorate-$release golden=$(pwd)/tests/golden
work=$(mktemp -d)
cd "$work"
trap 'cat "$work"/*.pid "$work"/*/*.pid 2>/dev/null | xargs -r kill -9; true; rm -rf "$work"' EXIT
trap 'exit 1' INT TERM
printf '{"value":"%s"}' "$(head -c 500000 /dev/zero | tr '\0' x)" >large

# Whether the release is this one or a later one.
since() {
	[ "$release" != 7710563 ] && printf '%s\n' "$1" "$release" | sort -CV
}

# The least memory, so that memtables are written out as early as those of earlier releases.
! since 0.3.0 || export QUORATE_MEMORY=256MiB

# Starts node N with more flags, and waits until it is READY.
start() {
	n=$1 && shift
	at=$net.$n
	! since 0.4.0 || set -- --redis "$at:8083" "$@"
	"$program" server --name "n$n" --data-dir "n$n" --workers 1 --auto-commit true \
		--client "$at:8080" --admin "$at:8081" --peer "$at:8082" \
		--seeds "$net.1:8082,$net.2:8082,$net.3:8082" "$@" >>"n$n.log" 2>&1 &
	echo $! >"n$n.pid"
}

ready() {
	for n in "$@"; do
		timeout 60 sh -c "until curl -sf $net.$n:8080/readyz; do sleep 0.1; done" >/dev/null
	done
}

# Ends node N by this signal.
end() {
	kill "-$2" "$(cat "n$1.pid")"
	wait "$(cat "n$1.pid")" || true
	rm "n$1.pid"
}

# METHOD NODE KEY BODY; gives the clock.
call() {
	curl -sf -X "$1" -H 'content-type: application/json' "$net.$2:8080/v1/$3" -d "$4" |
		sed 's/.*"clock":"\([^"]*\)".*/\1/'
}

# Half a megabyte each, so that what is in memory is written out as a table.
large() {
	for i in $(seq "$1" "$2"); do
		call POST 1 "large$i" "@$work/large" >/dev/null
	done
}

written_out() {
	[ -n "$(ls "$1/tables")" ]
}

status() {
	curl -s "$net.$1:8081/status"
}

has_hints() {
	status 1 | grep -q '"hints":{"n3"' || status 2 | grep -q '"hints":{"n3"'
}

# Packs the remaining arguments as KIND-RELEASE.tgz.
pack() {
	archive=$golden/$1-$release.tgz && shift
	tar -czSf "$archive" --owner=0 --group=0 "$@"
	ls -l "$archive"
}
