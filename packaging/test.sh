#!/bin/sh
# Tests the packages of a program that is already compiled, in a few minutes. As root, on Debian:
#
#   packaging/test.sh BINARY
#
# It installs nothing, and says what is missing. PYTHON names an interpreter that has the packages of
# kubernetes/requirements.txt, if python3 has not.
set -eu
[ $# -eq 1 ] || {
	echo "usage: $0 BINARY" >&2
	exit 2
}

missing=
for it in dpkg-shlibdeps:dpkg-dev strip:binutils adduser:adduser systemd-analyze:systemd man:man-db \
	unshare:util-linux ip:iproute2 hostname:hostname curl:curl openssl:openssl python3:python3 \
	redis-cli:redis-tools redis-server:redis-server prometheus:prometheus systemd-nspawn:systemd-container pgrep:procps; do
	command -v "${it%%:*}" >/dev/null || missing="$missing ${it##*:}"
done
/usr/bin/python3 -c 'import redis' 2>/dev/null || missing="$missing python3-redis"
[ -z "$missing" ] || {
	echo "missing packages of Debian:$missing" >&2
	exit 1
}

here=$(dirname "$0")
"$here/debian/test.sh" "$1"
"$here/debian/production.sh" "$1"
"$here/kubernetes/test.sh" "$1"
