#!/bin/sh
# Replaces the outdated pods of vsync.yaml by eviction, which the disruption budget allows only while the other
# nodes are ready. Arguments, such as "-n locks", are passed to kubectl. It is safe to interrupt and rerun the script.
set -eu

fields='{.metadata.generation},{.status.observedGeneration},{.status.updateRevision},{.spec.replicas}'
fields="$fields,{.status.updatedReplicas},{.status.readyReplicas},{.status.availableReplicas}"
# Without the budget every eviction would be allowed.
namespace=$(kubectl "$@" get poddisruptionbudget vsync -o 'jsonpath={.metadata.namespace}')
said=
while :; do
    state=$(kubectl "$@" get statefulset vsync -o "jsonpath=$fields")
    IFS=, read -r generation observed revision replicas updated ready available <<END
$state
END
    old=$(kubectl "$@" get pods -l "app.kubernetes.io/name=vsync,controller-revision-hash!=$revision" \
        -o 'jsonpath={.items[*].metadata.name}')
    news="${ready:-0} of $replicas pods are ready; outdated: ${old:-none}"
    # A pod counts as available when it has been ready for minReadySeconds.
    if [ "$generation" = "$observed" ] && [ "${ready:-0}" = "${available:-0}" ]; then
        if [ -z "$old" ] && [ "$available" = "$replicas" ] && [ "$updated" = "$replicas" ]; then
            echo "all $replicas pods are up to date and ready"
            exit 0
        fi
        for pod in $old; do
            body="{\"apiVersion\": \"policy/v1\", \"kind\": \"Eviction\", \"metadata\": {\"name\": \"$pod\"}}"
            path=/api/v1/namespaces/$namespace/pods/$pod/eviction
            answer=$(echo "$body" | kubectl "$@" create --raw "$path" -f - 2>&1) ||
                case $answer in
                *"disruption budget"*) news="$news; $pod waits for the others" ;;
                *NotFound*) ;;
                *) echo "$answer" >&2; exit 1 ;;
                esac
        done
    fi
    [ "$news" = "$said" ] || echo "$news"
    said=$news
    sleep 2
done
