#!/bin/sh
# fuzz.sh INPUTS gives each fuzz test that many inputs. The limit is not a duration, because Go 1.26 sometimes fails a run when
# its time is up (go.dev/issue/75804).
set -eu
cd "$(dirname "$0")/../.."
inputs=$1

go test -run '^$' -fuzz HTTPAttempt -fuzztime "${inputs}x" -fuzzminimizetime 20x ./agent/probing/attempt
go test -run '^$' -fuzz HTTP2Attempt -fuzztime "${inputs}x" -fuzzminimizetime 20x ./agent/probing/attempt
go test -run '^$' -fuzz BothPaths -fuzztime "${inputs}x" -fuzzminimizetime 20x ./agent/checks/handler
go test -run AfterAnyReports ./coordinator/checks/verdict -rapid.checks "$inputs"
# Each input of this test has 150 reports, so it gets fewer.
go test -run '^$' -fuzz Reports -fuzztime "$((inputs / 50 + 10))x" -fuzzminimizetime 1x ./coordinator/checks
