#!/bin/bash
# Run a one-node Kubernetes in the current directory: kubernetes.sh ADDRESS. Create the file `ready` once it accepts pods.
# kubernetes.py starts this in network, mount and PID namespaces of its own, and provides pause.tar and image.tar.
set -eu
[ $$ = 1 ] || { echo "kubernetes.sh must be the first process of new namespaces" >&2; exit 64; }
address=$1
PATH=$(dirname "$(command -v kube-apiserver)"):$PATH  # prefers an etcd that was installed with Kubernetes

retry() { until "$@" >waiting.log 2>&1; do sleep 0.5; done; }

for directory in /run /var/log /var/lib; do mount -t tmpfs none $directory; done
# The kubelet would change these settings for the whole machine, so it gets plain files instead.
for directory in /proc/sys/{vm,kernel}; do mount --bind -o ro "$directory" "$directory"; done
for setting in vm/overcommit_memory kernel/panic kernel/panic_on_oops; do
  echo 0 >"/run/${setting#*/}"
  mount --bind "/run/${setting#*/}" /proc/sys/$setting
done

mkdir cni
cat >cni/pods.conf <<EOF
{"cniVersion": "0.4.0", "name": "pods", "type": "bridge", "isGateway": true,
 "ipam": {"type": "host-local", "subnet": "198.51.100.0/24"}}
EOF
cat >containerd.toml <<EOF
version = 2
root = "$PWD/containerd"
[plugins."io.containerd.grpc.v1.cri"]
sandbox_image = "localhost/pause:1"
restrict_oom_score_adj = true
cni = {bin_dir = "/usr/lib/cni", conf_dir = "$PWD/cni"}
EOF
containerd --config containerd.toml >containerd.log 2>&1 &
for archive in pause.tar image.tar; do retry ctr --namespace k8s.io images import $archive; done

token=$(openssl rand -hex 16)
echo "$token,admin,1,system:masters" >tokens.csv
openssl genrsa -out accounts.key 2048
cat >kubeconfig <<EOF
apiVersion: v1
kind: Config
current-context: bench
contexts: [{name: bench, context: {cluster: bench, user: admin}}]
users: [{name: admin, user: {token: "$token"}}]
clusters: [{name: bench, cluster: {server: "https://$address:6443", certificate-authority: $PWD/tls/apiserver.crt}}]
EOF
etcd --data-dir etcd >etcd.log 2>&1 &
kube-apiserver --etcd-servers http://127.0.0.1:2379 --advertise-address "$address" --cert-dir tls \
  --token-auth-file tokens.csv --service-cluster-ip-range 203.0.113.0/24 \
  --service-account-{key,signing-key}-file=accounts.key --service-account-issuer "https://$address" >apiserver.log 2>&1 &
retry kubectl get --raw /readyz
kube-controller-manager --kubeconfig kubeconfig --leader-elect=false --flex-volume-plugin-dir "$PWD/plugins" >controllers.log 2>&1 &
kube-scheduler --kubeconfig kubeconfig --leader-elect=false >scheduler.log 2>&1 &

cat >kubelet.yaml <<EOF
apiVersion: kubelet.config.k8s.io/v1beta1
kind: KubeletConfiguration
cgroupsPerQOS: false
enforceNodeAllocatable: []
failSwapOn: false
resolvConf: ""
volumePluginDir: $PWD/plugins
imageGCHighThresholdPercent: 100
evictionHard: {memory.available: 1Mi}
EOF
kubelet --config kubelet.yaml --kubeconfig kubeconfig --root-dir "$PWD/kubelet" --node-ip "$address" \
  --hostname-override one >kubelet.log 2>&1 &
retry kubectl wait --for=condition=Ready node/one
retry kubectl get serviceaccount default
touch ready
wait
