package process_test

import (
	"context"
	"flag"
	"log/slog"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
	"syscall"
	"testing"
	"time"

	"github.com/musterhq/muster/agent/container"
	"github.com/musterhq/muster/agent/container/containertest"
	"github.com/musterhq/muster/agent/container/process"
	"github.com/musterhq/muster/agent/supervisor"
	"github.com/musterhq/muster/internal/tools/testenv"
)

func TestMain(m *testing.M) {
	code := m.Run()
	containertest.RemoveSupervisor()
	os.Exit(code)
}

// quickTests lists the tests with real containers that also run with -short. Each real pod costs
// about 0.1 s of CPU time, and this package starts hundreds of them. The listed tests are cheap,
// and together they reach most of the package's code.
var quickTests = []string{
	"TestDevHasTheStandardDevices",
	"TestDialReachesOnlyThePodsLoopback",
	"TestDialWithoutNetworkNamespaceUsesPodIP",
	"TestErrorNamesUnsupportedFeature",
	"TestFencedPodNeedsAGuard",
	"TestHitsOfCgroupLimitsAreCounted",
	"TestInfoExplainsWhyImagesAreUnavailable",
	"TestNewRemovesIncompletePods",
	"TestNothingStartsWithoutValidLease",
	"TestPlainProcessesConform/UsageReportsCPUAndMemory",
	"TestProcessWithCgroupsConforms/EnsurePodIsIdempotentByUIDAndEpoch",
	"TestProcessWithCgroupsConforms/ExecNeedsARunningContainer",
	"TestProcessWithCgroupsConforms/ExecReportsTimeout",
	"TestProcessWithCgroupsConforms/ExecReturnsExitCodeAndOutputs",
	"TestProcessWithCgroupsConforms/InteractEndsWithItsContext",
	"TestProcessWithCgroupsConforms/InteractOnATerminal",
	"TestProcessWithCgroupsConforms/LogsAreInOrderAndTailed",
	"TestProcessWithCgroupsConforms/OnlyAnHeirGetsTheVolumesOfAnEarlierEpoch",
	"TestProcessWithCgroupsConforms/OverheadNeverFalls",
	"TestProcessWithCgroupsConforms/RootOnlyFeaturesAreUnsupportedOtherwise",
	"TestProcessWithCgroupsConforms/SecondStopShortensTheFirst",
	"TestProcessWithCgroupsConforms/UsageNeedsARunningContainer",
	"TestProcessWithCgroupsConforms/VolumesAreMeasured",
	"TestReusedPIDIsNotMistakenForSupervisor",
	"TestSupervisorDeathKillsAllProcesses",
	"TestSuspendedSupervisorMakesListIncomplete",
	"TestTerminationMessageIsPrivateAndReported/Host",
	"TestWriteFilesKeepsNestedMounts",
}

// skipUnlessQuick skips the test with -short, unless the test or its top-level test is in
// quickTests.
func skipUnlessQuick(t testing.TB) {
	t.Helper()
	topLevel, _, _ := strings.Cut(t.Name(), "/")
	if !slices.Contains(quickTests, t.Name()) && !slices.Contains(quickTests, topLevel) {
		testenv.Slow(t, "starts real containers, and is not in quickTests")
	}
}

// start returns a runtime that uses dir as its data directory. The runtime is closed when the test
// ends.
func start(t testing.TB, dir string, change ...func(*process.Config)) *process.Runtime {
	t.Helper()
	skipUnlessQuick(t)
	cfg := process.Config{
		DataDir: dir, SupervisorArgv: []string{containertest.BuildSupervisor(t)},
		Log: slog.New(slog.NewTextHandler(t.Output(), nil)),
	}
	for _, c := range change {
		c(&cfg)
	}
	ctx, cancel := context.WithTimeout(context.Background(), 30*time.Second)
	defer cancel()
	r, err := process.New(ctx, cfg)
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { r.Close() })
	return r
}

func withoutIsolation(c *process.Config) { c.Isolation = supervisor.IsolationNone }

func TestProcessConforms(t *testing.T) {
	t.Parallel()
	containertest.Run(t, func(t *testing.T) (container.Runtime, containertest.Programs) {
		return start(t, t.TempDir()), containertest.Shell
	})
}

func TestProcessWithCgroupsConforms(t *testing.T) {
	t.Parallel()
	groups := cgroups(t)
	containertest.Run(t, func(t *testing.T) (container.Runtime, containertest.Programs) {
		return start(t, t.TempDir(), func(c *process.Config) { c.Cgroups = groups(c.DataDir) }), containertest.Shell
	})
}

func TestPlainProcessesConform(t *testing.T) {
	t.Parallel()
	containertest.Run(t, func(t *testing.T) (container.Runtime, containertest.Programs) {
		return start(t, t.TempDir(), withoutIsolation), containertest.Shell
	})
}

// envNonRoot is set in the child process that repeats all tests as a non-root user.
const envNonRoot = "MUSTER_TEST_ORDINARY"

func TestAllAsNonRootUser(t *testing.T) {
	t.Parallel()
	repeatAsNonRootUser(t, ".")
}

// repeatAsNonRootUser runs the tests that match a pattern in a process without root.
func repeatAsNonRootUser(t *testing.T, pattern string) {
	t.Helper()
	if os.Geteuid() != 0 || os.Getenv(envNonRoot) != "" {
		t.Skip("the tests already run as a non-root user")
	}
	testenv.Slow(t, "repeats other tests")
	dir, err := os.MkdirTemp("", "muster-ordinary-")
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { os.RemoveAll(dir) })
	if err := os.Chown(dir, otherUID, otherUID); err != nil {
		t.Fatal(err)
	}
	self, err := os.ReadFile("/proc/self/exe")
	if err != nil {
		t.Fatal(err)
	}
	binary := filepath.Join(dir, "process.test")
	containertest.WriteProgram(t, binary, self)
	env := []string{
		envNonRoot + "=1", containertest.EnvSupervisor + "=" + containertest.BuildSupervisor(t), "TMPDIR=" + dir, "PATH=" + os.Getenv("PATH"),
	}
	env = append(env, "CI="+os.Getenv("CI"), "MUSTER_ROUNDS="+os.Getenv("MUSTER_ROUNDS"))
	args := []string{"-test.run=" + pattern, "-test.parallel=" + flag.Lookup("test.parallel").Value.String()}
	if end, ok := t.Deadline(); ok { // let the child time out first, so that it prints its stack traces
		args = append(args, "-test.timeout="+(time.Until(end)*9/10).String())
	}
	cmd := exec.CommandContext(t.Context(), binary, args...)
	cmd.Dir, cmd.Env = dir, env
	cmd.SysProcAttr = &syscall.SysProcAttr{Credential: &syscall.Credential{Uid: otherUID, Gid: otherUID}}
	out, err := cmd.CombinedOutput()
	if err != nil {
		t.Errorf("%v\n%s", err, out)
	}
}

const otherUID = 65534
