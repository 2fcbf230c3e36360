"""Overlay networks on this node. Each has a bridge in its own network namespace, and an interface in each attached task.

reconciler              holds the desired state and keeps the kernel in sync with it
member                  a local task's network settings
plan                    computes the operations from the observed to the desired interfaces
apply                   runs those operations and reads the kernel's state
endpoint                operations on the interfaces inside a task's network namespace
local_status            corrects the desired state with the health of local tasks
balancer                decides which tasks' rules a change of backends updates, and when
task_rules              loads and repairs one task's nftables rules
load_balancer           virtual IPs and their backends, as nftables rules
load_balancer_netlink   the fast path for backend changes
isolation               the filter between tasks on the node-local bridge
tunnel, peers           VXLAN parameters and forwarding entries for remote tasks
path_mtu                path MTU discovery between nodes
encryption              the desired state of the encryption between nodes
wireguard               the WireGuard device and its keys
wireguard_config        addresses inside the tunnel, and the peers' endpoints
state_file              the last desired state, on disk
"""
