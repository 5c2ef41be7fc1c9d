# systemd takes SIGTERM for a clean end, and SIGKILL for a failure.
has_new_server() { local now; now=$(started 2>/dev/null) && [ "$now" != "$before" ]; }
for signal in KILL TERM; do
    before=$(started)
    kill -s $signal "$(process_of quorum-computes)"
    eventually has_new_server
    eventually has_limits
    systemctl --quiet is-active quorum-computes
    systemctl --quiet is-active quorum-supervisor
    echo "after SIG$signal, the compute is back with its limits"
done
# The computes were shut down, and not killed.
test -z "$(journalctl --quiet -u quorum-computes --grep 'Control process exited|Killing process' || true)"
