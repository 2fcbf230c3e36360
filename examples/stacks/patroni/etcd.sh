# A member without data joins the running cluster, if there is one, in place of the member that had its name.
set -eu
if [ ! -d "$ETCD_DATA_DIR/member" ] && members=$(etcdctl member list); then
  lost=$(echo "$members" | grep -F "$ETCD_ADVERTISE_CLIENT_URLS" | cut -d, -f1)
  if [ -n "$lost" ]; then
    etcdctl member remove "$lost"
  fi
  if [ -n "$lost" ] || ! echo "$members" | grep -qF "$ETCD_INITIAL_ADVERTISE_PEER_URLS"; then
    etcdctl member add "$ETCD_NAME" --peer-urls "$ETCD_INITIAL_ADVERTISE_PEER_URLS"
  fi
  export ETCD_INITIAL_CLUSTER_STATE=existing
fi
exec etcd
