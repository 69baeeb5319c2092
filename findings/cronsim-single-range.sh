#!/bin/sh
# cronsim 2.6, the cron library of Healthchecks: a range of one value with a step, such as "5-5/20", continues to the end of the field.
#
# Debian's cron 3.0pl1 and BusyBox 1.35 read that minute as only 5. cronsim first expands the range, and treats each result with one value
# like the open form "5/20" (Field.parse in cronsim.py).
#
# muster follows the cron programs. Minutes seen: 5 25 45
#
# Needs python3, and micromamba with access to conda-forge. Exit status 1: the behaviour has changed.
set -eu
dir=$(mktemp -d)
trap 'rm -r "$dir"' EXIT
micromamba create -y -q -p "$dir/env" -c conda-forge --no-deps cronsim=2.6 >/dev/null 2>&1 || { echo "needs cronsim 2.6" >&2; exit 2; }
package=$(dirname "$(find "$dir/env" -name cronsim.py)")
got=$(PYTHONPATH=$(dirname "$package") python3 -c '
from datetime import datetime
from cronsim import CronSim
times = CronSim("5-5/20 * * * *", datetime(2030, 1, 1))
print(*(next(times).minute for _ in range(3)))
')
echo "$got"
[ "$got" = "5 25 45" ] || { echo "this has changed"; exit 1; }
