# Runs the user's $command for `stackd node reboot`, and shows its output for up to $seconds. The client sets both, and $log.
#
# The command outlives the ssh connection, because an interrupted package manager leaves a system that may not boot.

exec 9>/run/stackd-reboot.lock
if ! flock -n 9; then
    echo "waiting for the command of an earlier run to end"
    timeout "$seconds" flock 9 </dev/null || { echo "stackd:end=running"; exit; }
fi
ended=/run/stackd-reboot.$$
(umask 077 && : >"$log") || exit
(
    trap '' HUP
    DEBIAN_FRONTEND=noninteractive sh -c "$command" 9>&- # a daemon that it starts must not keep the lock
    echo $? >"$ended"
) </dev/null >"$log" 2>&1 &
job=$!
exec 9>&-
timeout "$seconds" tail -n +1 -s 0.2 -f --pid="$job" "$log" </dev/null
echo "stackd:end=$(cat "$ended" 2>/dev/null || echo running)"
rm -f "$ended"
