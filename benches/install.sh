#!/bin/sh
# Puts the stores that `make bench` compares with into target/tools. For Debian 12, as root.
# Valkey is that of conda-forge if micromamba is installed, and otherwise that of Debian's backports.
set -eu
cd "$(dirname "$0")/.."
tests/tools.sh etcd redis-server
tools=$(realpath target/tools)
command -v go >/dev/null || { echo "the client of etcd needs Go 1.27: see https://go.dev/doc/install" >&2 && exit 1; }
GOBIN=$tools/bin go -C benches/etcd_client install -buildvcs=false
[ ! -x "$tools/bin/valkey-server" ] || exit 0

echo "installing valkey-server into target/tools"
rm -rf "$tools/valkey"
if command -v micromamba >/dev/null; then
	micromamba create -q -y -p "$tools/valkey" --override-channels -c conda-forge valkey-server=9.1.0
	ln -sf ../valkey/bin/valkey-server "$tools/bin/"
else
	# Only these calls of apt know the backports. The package is unpacked, and uses the libraries of Redis.
	work=$(mktemp -d)
	trap 'rm -rf "$work"' EXIT
	mkdir -p "$work/lists/partial"
	mirror=$(grep -hv '^ *#' /etc/apt/sources.list /etc/apt/sources.list.d/* 2>/dev/null |
		grep -o 'https\{0,1\}://[^ ]*' | grep -v security | head -n 1)
	echo "deb [signed-by=/usr/share/keyrings/debian-archive-keyring.gpg]" \
		"${mirror:?no mirror of Debian in the sources of apt} bookworm-backports main" >"$work/sources.list"
	set -- -q -o Dir::Etc::SourceList="$work/sources.list" -o Dir::Etc::SourceParts=/dev/null \
		-o Dir::State::Lists="$work/lists" -o Dir::Cache="$work" -o APT::Sandbox::User=root
	apt-get "$@" update
	(cd "$work" && apt-get "$@" download valkey-tools)
	dpkg -x "$work"/valkey-tools_*.deb "$tools/valkey"
	# This program is the server if it is called by that name.
	ln -sf ../valkey/usr/bin/valkey-check-rdb "$tools/bin/valkey-server"
fi
"$tools/bin/valkey-server" --version
