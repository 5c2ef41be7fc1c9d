before=$(started)
supervisor=$(process_of quorum-supervisor)

# An update replaces the file of the C library, which all processes have mapped.
library=/usr/lib/x86_64-linux-gnu/libc.so.6
cp -p $library $library.new
mv $library.new $library
echo '$nrconf{override_rc}{qr(^kernel-command-line)} = 0;' >/etc/needrestart/conf.d/this-script.conf
needrestart -l -r a -u NeedRestart::UI::stdio
test "$(process_of quorum-supervisor)" != "$supervisor"
eventually has_limits
test "$(started)" = "$before"
echo 'needrestart has replaced the supervisor, and not the compute'

systemctl stop quorum-computes
test -z "$(grep -lsE '^[0-9]+ \((postgres|quorum-agent|quorum-superv.*)\) [^Z]' /proc/[0-9]*/stat || true)"
systemctl start quorum-supervisor
eventually has_limits
echo 'after a stop of its unit, the compute is back with its limits'
