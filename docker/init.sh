#!/bin/sh
# Creates the secrets and the configuration of Consul and the node. Existing secrets are kept.
#
#   init.sh secrets        before the other services of compose.yaml
#   init.sh host           before the other services of host.yaml
#   init.sh host leave     when a host leaves for good: its Consul agent stops being a server
#   init.sh host secrets   only creates the missing secrets, on any host
#   init.sh consul         starts Consul on a host, with a new configuration
#   init.sh agent FLAG…    starts Consul with these flags
set -eu
umask 077

SECRETS=/secrets
CONSUL_CONFIG=/consul-config
CONSUL_DATA=/consul/data
NODE_CONFIG=/node-config
# The user and group of the node in its image.
NODE=10001:10001
# The same user, and the group of the balancer.
NODE_AND_LB=10001:101
NODE_SECRETS="cluster.secret admin.token consul.token"
CONSUL_SECRETS="gossip.key consul-ca.crt consul.crt consul.key"

fail() {
    echo "init: $*" >&2
    exit 1
}

random() {
    head -c 32 /dev/urandom | base64
}

# make_secret NAME COMMAND…: saves the command's output, unless the secret exists.
make_secret() {
    secret=$1
    shift
    [ ! -s "$SECRETS/$secret" ] || return 0
    "$@" >"$SECRETS/$secret.new"
    mv "$SECRETS/$secret.new" "$SECRETS/$secret"
    echo "init: made $secret"
}

# All agents share one certificate. The authority's key is discarded, so nobody can sign another.
make_consul_certificate() (
    cd "$(mktemp -d)"
    consul tls ca create -days 36500 >/dev/null
    consul tls cert create -server -days 36500 >/dev/null
    cp consul-agent-ca.pem "$SECRETS/consul-ca.crt"
    cp dc1-server-consul-0.pem "$SECRETS/consul.crt"
    cat dc1-server-consul-0-key.pem
    rm -r "$PWD"
)

# Prints the line of a new token for every key, and saves the token itself for the operator.
make_client_token() {
    token=$(random | sha256sum | cut -c 1-64)
    echo "$token" >"$SECRETS/client.token"
    echo "client sha256:$(printf %s "$token" | sha256sum | cut -c 1-64) read,write *"
}

make_secrets() {
    make_secret cluster.secret random
    make_secret admin.token random
    make_secret gossip.key random
    make_secret consul.token cat /proc/sys/kernel/random/uuid
    make_secret consul.key make_consul_certificate
    # An empty file stays empty: the operator has revoked every token.
    [ -e "$SECRETS/client.tokens" ] || make_secret client.tokens make_client_token
}

# give OWNER MODE FILE…: skips the files that do not exist.
give() {
    owner=$1 mode=$2
    shift 2
    for file in "$@"; do
        [ -e "$file" ] || continue
        chown "$owner" "$file"
        chmod "$mode" "$file"
    done
}

# shellcheck disable=SC2086
give_secrets() (
    cd "$SECRETS"
    chmod 0711 .
    give 0:0 0400 $CONSUL_SECRETS
    give "$NODE" 0400 $NODE_SECRETS client.tokens client.token site.secret
    # The operator's certificates are for the balancer too.
    give "$NODE_AND_LB" 0440 ./*.pem
)

# A published port requires tokens from then on. A later `up` of one node may lack the variable, while
# the balancer's port stays published.
machine() {
    make_secrets
    give_secrets
    settings=$SECRETS/quorate.toml
    touch "$settings"
    for address in ${QUORATE_PUBLISH:-} ${QUORATE_REDIS_PUBLISH:-}; do
        case $address in
            127.* | '[::1]') ;;
            *) echo 'client-tokens-file = "/secrets/client.tokens"' >"$settings" ;;
        esac
    done
    give "$NODE" 0400 "$settings"
    [ ! -s "$settings" ] || echo "init: a port has been published, so clients need a token, such as /secrets/client.token"
}

# The address of this host: the one from which it reaches the first host.
own_address() {
    ip -4 route get "$1" | sed -n 's/.* src \([0-9.]*\).*/\1/p'
}

# Prints a JSON list of the arguments after the first one, each with the first one appended.
quoted() {
    after=$1 list=
    shift
    for word in "$@"; do
        list="$list${list:+, }\"$word$after\""
    done
    echo "$list"
}

consul_config() {
    cat <<END
{
  "node_name": "$name",
  "bind_addr": "$address",
  "client_addr": "127.0.0.1",
  "retry_join": [$(quoted "" "$@")],
  "performance": {"raft_multiplier": 1},
  "dns_config": {"only_passing": true, "enable_truncate": true},
  $serves
}
END
}

node_config() {
    cat <<END
name = "$name"
advertise-client = "$address:8080"
advertise-admin = "$admin:8081"
advertise-peer = "$address:8082"
# Not 0.0.0.0: with an outdated address the node fails to listen, and Docker starts it again.
peer = "$address:8082"
seeds = [$(quoted :8082 "$@")]
END
    [ "${QUORATE_CLIENT_WITHOUT_TOKENS:-}" = true ] || echo 'client-tokens-file = "/secrets/client.tokens"'
}

# The HTTP API requires a token. The servers' port also carries Raft, which checks no token, so it
# requires the certificate. The names of these settings are those that both Consul 1.8 and 1.22 accept.
consul_protection() {
    token=$(cat "$SECRETS/consul.token")
    cat <<END
{
  "encrypt": "$(cat "$SECRETS/gossip.key")",
  "ca_file": "$CONSUL_CONFIG/consul-ca.crt",
  "cert_file": "$CONSUL_CONFIG/consul.crt",
  "key_file": "$CONSUL_CONFIG/consul.key",
  "verify_incoming_rpc": true,
  "verify_outgoing": true,
  "verify_server_hostname": true,
  "primary_datacenter": "dc1",
  "acl": {
    "enabled": true,
    "default_policy": "deny",
    "token_ttl": "2s",
    "tokens": {"master": "$token", "agent": "$token"}
  }
}
END
}

# The balancer and Consul's DNS list the nodes without a token. This waits until Consul has a leader.
allow_listing() {
    export CONSUL_HTTP_TOKEN_FILE="$SECRETS/consul.token"
    anonymous=00000000-0000-0000-0000-000000000002
    rules='service "quorate" { policy = "read" } node_prefix "" { policy = "read" }'
    until consul acl token update -id "$anonymous" -policy-name quorate-listing; do
        consul acl policy create -name quorate-listing -rules "$rules" || sleep 1
    done
}

host() {
    # shellcheck disable=SC2086
    set -- $(echo "${CONSUL_SERVERS:-}" | tr ',' ' ')
    [ $# -gt 0 ] || fail "CONSUL_SERVERS is empty: copy .env.example to .env and set it"
    case $# in
        1 | 3 | 5) ;;
        *) fail "CONSUL_SERVERS names $# hosts; it must be 1, 3 or 5, the same on every host" ;;
    esac
    name=${QUORATE_NAME:-$(hostname)}
    address=${QUORATE_ADDRESS:-$(own_address "$1")}
    [ -n "$address" ] || fail "there is no way from here to $1: set QUORATE_ADDRESS in .env"
    admin=${QUORATE_ADMIN_LISTEN:-127.0.0.1}
    [ "$admin" != 0.0.0.0 ] || admin=$address
    serves='"leave_on_terminate": true'
    for server in "$@"; do
        # Docker starts Consul again after it has left. It must then be a client: the vote of a server
        # would be missing once the host is gone.
        [ "$leaves" = leave ] && break
        [ "$server" = "$address" ] && serves="\"server\": true, \"bootstrap_expect\": $#"
    done
    if [ "$address" = "$1" ]; then
        make_secrets
    fi
    for secret in $NODE_SECRETS $CONSUL_SECRETS; do
        [ -s "$SECRETS/$secret" ] ||
            fail "secrets/$secret is not here: copy the folder secrets from $1, where it was made"
    done
    give_secrets
    consul_config "$@" >"$CONSUL_CONFIG/host.json"
    node_config "$@" >"$NODE_CONFIG/quorate.toml"
    give "$NODE" 0400 "$NODE_CONFIG/quorate.toml"
    echo "init: this host is $name, $address"
}

start_consul() {
    mkdir -p "$CONSUL_CONFIG"
    consul_protection >"$CONSUL_CONFIG/protection.json"
    cp "$SECRETS/consul-ca.crt" "$SECRETS/consul.crt" "$SECRETS/consul.key" "$CONSUL_CONFIG"
    # The image's entry point runs Consul as this user.
    chown -R "$(id -u consul 2>/dev/null || id -u)" "$CONSUL_CONFIG"
    # A server of Consul 1.15 or later refuses to start if this file says that it last ran over a week ago
    # (server_rejoin_age_max). Old data in Consul is harmless here, because the nodes register again.
    rm -f "$CONSUL_DATA/server_metadata.json"
    # Consul logs the calls that fail.
    allow_listing >/dev/null 2>&1 &
    exec docker-entrypoint.sh "$@" -config-dir="$CONSUL_CONFIG"
}

case $* in
    secrets) machine ;;
    "host secrets")
        make_secrets
        give_secrets
        ;;
    host | "host leave")
        leaves=${2:-}
        host
        echo "$leaves" >"$CONSUL_CONFIG/leaves"
        ;;
    consul)
        leaves=$(cat "$CONSUL_CONFIG/leaves")
        host
        start_consul agent
        ;;
    "agent "*) start_consul "$@" ;;
    *) fail "usage: init.sh secrets | host [leave | secrets] | consul | agent FLAG…" ;;
esac
