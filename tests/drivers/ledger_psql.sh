#!/bin/bash
# Inserts numbered rows with psql. See tests/tests/drivers.
set -euo pipefail
trap '' PIPE

number=0
while true; do
    coproc "$PSQL" -XAtqw -v ON_ERROR_STOP=1 -c "SELECT 'connected'" -f - "$DATABASE_URL&channel_binding=require"
    exec 3<&"${COPROC[0]}" 4>&"${COPROC[1]}"
    read -r _ <&3
    while echo "INSERT INTO ledger VALUES ('psql', $((++number))) RETURNING number;" >&4 && read -r _ <&3; do
        echo "acknowledged $number"
        sleep 0.01
    done
    echo "unknown $number"
    wait
done
