#!/bin/sh
# Restarts the pods one after the other, so that they run what `kubectl apply` has set. A pod is
# deleted only while all pods have been ready for `minReadySeconds`, and the others have caught
# up. Arguments are passed on to kubectl, such as `--namespace shop`.
set -eu
replicas=$(kubectl "$@" get statefulset/quorate -o 'jsonpath={.spec.replicas}')
number=$replicas
while true; do
	kubectl "$@" wait statefulset/quorate --for="jsonpath={.status.availableReplicas}=$replicas" --timeout=15m || {
		echo "not all $replicas pods are available, so no further pod is restarted: see kubectl get pods" >&2
		exit 1
	}
	[ "$number" -gt 0 ] || exit 0
	number=$((number - 1))
	kubectl "$@" exec "quorate-$number" -- quorate health --safe-to-stop --wait=900
	kubectl "$@" delete pod "quorate-$number"
	# Until Kubernetes has made the new pod, it may still count the old one as available.
	until kubectl "$@" get pod "quorate-$number" -o name 2>/dev/null; do sleep 1; done
done
