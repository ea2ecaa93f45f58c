#!/bin/sh
# Installs Gitea, n8n and Airflow, and runs each against Redis and then against three nodes:
#
#   tests/applications/test.sh BINARY CACHE [ARGUMENTS OF PYTEST]
#
# BINARY is the program quorate. The folder CACHE keeps the applications for the next run.
# If root runs this, Gitea and PostgreSQL run as the user nobody, which must be able to read CACHE.
set -eu
[ $# -ge 2 ] || { echo "Usage: $0 BINARY CACHE [ARGUMENTS OF PYTEST]" >&2; exit 2; }
[ -f "$1" ] && [ -x "$1" ] || { echo "$1 is not a program" >&2; exit 2; }
command -v redis-server >/dev/null || { echo "redis-server is missing: apt install redis-server" >&2; exit 2; }

mkdir -p "$2"
QUORATE=$(realpath "$1") CACHE=$(realpath "$2")
PATH=$CACHE/venv/bin:$CACHE/n8n/node_modules/.bin:$CACHE/conda/bin:$PATH
export QUORATE CACHE PATH
shift 2
cd "$(dirname "$0")"

get_conda() {
  command -v micromamba >/dev/null || {
    echo "micromamba is missing. It is a single program: unpack bin/micromamba from conda-forge's package" \
      "micromamba into a folder of PATH, or follow \"Micromamba Installation\" in the manual of Mamba." >&2
    exit 2
  }
  micromamba create --quiet --yes --prefix "$CACHE/conda" --override-channels --channel conda-forge "$@"
}

# The packages' scripts would download programs from other hosts, and report the installation.
get_n8n() {
  npm install --prefix "$CACHE/n8n" --ignore-scripts --no-audit --no-fund --no-update-notifier --loglevel error "$@"
}

get_venv() {
  python3 -m venv "$CACHE/venv"
  "$CACHE/venv/bin/pip" install --quiet --disable-pip-version-check "$@"
}

# FOLDER ARGUMENT...: fills a folder of CACHE, unless it was filled with the same arguments.
need() {
  folder=$1 && shift
  [ "$(cat "$CACHE/$folder/installed" 2>/dev/null)" != "$*" ] || return 0
  echo "installing into $CACHE/$folder"
  rm -rf "${CACHE:?}/$folder"
  "get_$folder" "$@"
  echo "$*" >"$CACHE/$folder/installed"
}

# Airflow refuses Python 3.15.
need conda gitea=1.25.5 nodejs=24.16.0 postgresql=18.6 "python=$(cat .python-version)"
# The date pins n8n's 2 400 dependencies, whose lock file would have a megabyte.
need n8n n8n@2.39.0 --before 2027-01-04
# shellcheck disable=SC2046
need venv $(cat requirements.txt)

mypy --cache-dir "$CACHE/venv/mypy" --no-error-summary
exec timeout -k 15 3600 pytest "$@"
