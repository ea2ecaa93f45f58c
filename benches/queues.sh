#!/usr/bin/env bash
# What a job costs, how soon an idle worker gets one, and what blocked clients cost an idle node.
# About two minutes. Fails if a target is missed or a request fails.
#
#   benches/queues.sh PROGRAM [BACKLOG [PORT]]
set -- "$1" "${2:-10000}" "${@:3}"
. "$(dirname "$0")/clusters.sh"
ulimit -n 20000

load() { python3 "$(dirname "$0")/queues.py" "$port" "$records" "$@"; }

# at_most FIGURES BASELINE TARGET NAME: prints the ratio, and sets `missed` if its median is above the target.
at_most() {
	ratios "$1" "$2" | spread "$4, at most $3" | tee "$work/ratio"
	awk -v target="$3" '{ exit $(NF - 1) > target }' "$work/ratio" || { echo "  missed" && missed=1; }
}

start
load fill
for _ in 1 2 3; do
	for job in set empty backlog scripts; do
		before=$(cpu "$dev")
		count=$(load "$job")
		awk "BEGIN { print ($(cpu "$dev") - $before) / $count }" >>"$work/$job"
		echo $((count / 5)) >>"$work/$job-rate"
	done
	load wake | awk -v to="$work" '{ print $1 >>(to "/write"); print $2 >>(to "/wake") }'
done
for job in set empty backlog scripts; do spread "$job, a second with 32 clients" <"$work/$job-rate"; done
echo "processor time of all nodes for a job, in SETs"
at_most empty set 4 "  a push and a pop on an empty list"
at_most backlog set 4 "  the same behind $records others"
at_most scripts set 35 "  three scripts with undeclared keys and $records events"
at_most wake write 3 "from a push until an idle worker of another node has the job, in latencies of a write"

coproc load block
read -r _ <&"${COPROC[0]}"
sleep 5
before=$(cpu "$dev")
sleep 10
awk "BEGIN { print ($(cpu "$dev") - $before) / 10 }" >"$work/idle" && echo 1 >"$work/core"
at_most idle core 0.1 "cores of all three idle nodes, while 5000 clients of one wait for 50 keys"
exit "$missed"
