# shellcheck shell=bash
# What the scripts of this folder share. Their arguments are PROGRAM [RECORDS [PORT]].
set -euo pipefail
quorate=$1 records=${2:-1000000} port=${3:-23000}
work=$(mktemp -d)
trap 'kill $(jobs -p) 2>/dev/null || true; wait; rm -rf "$work"' EXIT

endpoints() { echo "127.0.0.1:$1,127.0.0.1:$(($1 + 10)),127.0.0.1:$(($1 + 20))"; }

# A new cluster at $port, which commands go to from now on. The arguments are for `quorate dev`.
start() {
	QUORATE_ENDPOINTS=$(endpoints "$port")
	export QUORATE_ENDPOINTS
	"$quorate" dev --dir "$work/$port" --base-port "$port" "$@" >/dev/null 2>&1 &
	dev=$!
	for node in 0 10 20; do
		curl -sf --retry 30 --retry-delay 1 --retry-all-errors -o /dev/null "127.0.0.1:$((port + node))/readyz"
	done
}

# So many lines with this prefix, and random values of 200 bytes.
lines() {
	head -c $(($2 * 99)) /dev/urandom | basenc --base16 -w 198 |
		awk -v prefix="$1" '{ printf "{\"key\":\"%s%07d\",\"value\":[\"%s\"]}\n", prefix, NR, $0 }'
}

# The median of the numbers that it reads, the least and the greatest. A second argument is their format.
spread() {
	sort -n | awk -v what="$1" -v f="${2:-%.4g}" '{ n[NR] = $1 }
		END { printf "%s: " f " (" f "-" f ")\n", what, n[int((NR + 1) / 2)], n[1], n[NR] }'
}

# The CPU seconds so far of the nodes of this `quorate dev`.
cpu() {
	for node in $(pgrep -P "$1"); do cat "/proc/$node"/task/*/schedstat; done | awk '{ ns += $1 } END { printf "%.3f\n", ns / 1e9 }'
}

# The number at this path of the first node's status.
count() {
	curl -sf "127.0.0.1:$((port + 1))/status" | python3 -c "import json, sys; print(json.load(sys.stdin)$(printf "['%s']" "$@"))"
}

# measure SECONDS FLAGS: runs a load, and prints its operations a second and its median latency in milliseconds.
measure() {
	"$quorate" bench -o json --seconds "$@" >"$work/report" 2>"$work/said" || { cat "$work/said" >&2 && exit 1; }
	python3 - "$work/report" <<-'END'
		import json, sys
		report = json.load(open(sys.argv[1]))
		if report["failed"]:
		    sys.exit(f"requests failed: {report['errors']}")
		print(report["per_second"], report["latencies"][0]["p50_ms"])
	END
}

# ratios LOAD BASELINE: for each round, the load's rate divided by the baseline's.
ratios() {
	awk 'NR == FNR { rate[FNR] = $1; next } { print rate[FNR] / $1 }' "$work/$1" "$work/$2"
}

# judge LOAD BASELINE TARGET NAME: prints the ratio, and sets `missed` if its median is below the target.
missed=0
judge() {
	ratios "$1" "$2" | spread "$4, target $3" | tee "$work/ratio"
	# shellcheck disable=SC2034 # The scripts exit with it.
	awk -v target="$3" '{ exit $(NF - 1) < target }' "$work/ratio" || { echo "  missed" && missed=1; }
}
