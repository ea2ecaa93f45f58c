#!/bin/sh
# Checks the manifests, and runs their pods as processes of this machine; see pods.py. As root:
#
#   packaging/kubernetes/test.sh BINARY
#
# PYTHON names an interpreter that has the packages of requirements.txt, if python3 has not.
# REAL_TIME=1 keeps the names of pods stale for 30 s, and honours minReadySeconds.
set -eu
[ $# -eq 1 ] || {
	echo "usage: $0 BINARY" >&2
	exit 2
}
binary=$(realpath "$1")
cd "$(dirname "$0")"
python=${PYTHON:-python3}
"$python" -c 'import kubernetes_validate, yaml' || {
	echo "$python needs packages: $python -m pip install -r $(pwd)/requirements.txt" >&2
	exit 1
}
# All pods end with the first process, and nobody else sees what they mount and where they listen.
exec timeout -s KILL 900 unshare --mount --pid --fork --kill-child --mount-proc --net \
	"$python" -u pods.py "$binary"
