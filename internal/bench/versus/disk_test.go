package main

import (
	"os"
	"path/filepath"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/stelelog/stele/internal/bench/versus/result"
)

func TestCheckDiskSpeed(t *testing.T) {
	require.NoError(t, checkDiskSpeed(result.DiskSpeed{Synced: 190, Direct: 204, Writeback: 200}, 200))
	for want, speed := range map[string]result.DiskSpeed{
		"synced writes: 230 MB/s exceeds":        {Synced: 230, Direct: 200, Writeback: 200},
		"direct writes: 150 MB/s does not reach": {Synced: 200, Direct: 150, Writeback: 200},
		"writeback: 900 MB/s exceeds":            {Synced: 200, Direct: 200, Writeback: 900},
		"writeback: 0 MB/s does not reach":       {Synced: 200, Direct: 200},
	} {
		require.ErrorContains(t, checkDiskSpeed(speed, 200), want)
	}
}

func TestDiskIsMeasuredOncePerLimitAndRepetition(t *testing.T) {
	parts, err := parsePlan("-subjects stele,nats-tcp -reps 2\n-subjects stele,nats-tcp -reps 2 -disk-limit 200", defaultOptions(), nil)
	require.NoError(t, err)
	speeds, probes := diskSpeeds{}, 0
	for _, j := range parts[0].jobs {
		speed, err := speeds.before(j, func(probe job) result.Result {
			probes++
			require.Equal(t, "disk", probe.cell.Mode)
			return result.Result{Disk: result.DiskSpeed{Synced: float64(probe.cell.DiskLimit + probe.cell.Rep)}}
		})
		require.NoError(t, err)
		require.EqualValues(t, j.cell.DiskLimit+j.cell.Rep, speed.Synced)
	}
	require.Equal(t, 4, probes)
}

func TestDiskProbeIsValidForEveryPublishedCell(t *testing.T) {
	parts, err := planOf("-preset all")
	require.NoError(t, err)
	for _, p := range parts {
		for _, j := range p.jobs {
			_, err := diskSpeeds{}.before(j, func(probe job) result.Result {
				require.NoError(t, validate(probe.cell), "%+v", j.cell)
				return result.Result{}
			})
			require.NoError(t, err)
		}
	}
}

func TestNoResultWithoutAValidLimit(t *testing.T) {
	dir := t.TempDir()
	out, missing := filepath.Join(dir, "results.jsonl"), filepath.Join(dir, "file", "images")
	require.NoError(t, os.WriteFile(filepath.Dir(missing), nil, 0o644))
	err := execute(append(strings.Fields("-subjects stele -disk-limit 200 -quiet 0 -json"), "-dir", dir, "-image-dir", missing, "-out", out))
	require.ErrorContains(t, err, "-disk-limit 200 failed validation")
	written, err := os.ReadFile(out)
	require.NoError(t, err)
	require.Empty(t, written)
}

func TestCPUModel(t *testing.T) {
	require.Equal(t, "Some CPU @ 2.00GHz", cpuModel("processor\t: 0\nmodel\t\t: 85\nmodel name\t: Some  CPU @ 2.00GHz\n"))
	require.NotEmpty(t, cpuModel(""))
}
