//go:build integration

package doctest

import (
	"os/exec"
	"regexp"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/stelelog/stele/internal/testkit/longtest"
)

// TestMetricsTable ties the table used here to what a node exports.
func TestAlertsUseExportedMetrics(t *testing.T) {
	labels := map[string][]string{}
	for _, row := range table(t, "docs/reference/metrics.md", "Metric") {
		if row[1] == "histogram" {
			row[0] += "_bucket"
		}
		labels[row[0]] = append(strings.Split(row[2], ","), "")
	}
	rules := read(t, "docs/alerts.yml")
	selectors := regexp.MustCompile(`(stele_\w+)(?:\{(\w+))?`).FindAllStringSubmatch(rules, -1)
	require.NotEmpty(t, selectors)
	for _, m := range selectors {
		require.Contains(t, labels[m[1]], m[2], "unknown metric or label in %s", m[0])
	}
	tests := read(t, "internal/suite/doctest/testdata/alerts_test.yml")
	for _, m := range regexp.MustCompile(`alert: (\w+)`).FindAllStringSubmatch(rules, -1) {
		require.True(t, strings.Contains(tests, `alertname="`+m[1]+`"`), "%s has no test", m[1])
	}
}

func TestAlertsWithPromtool(t *testing.T) {
	promtool := longtest.Program(t, "promtool")
	for _, args := range [][]string{
		{"check", "rules", "../../../docs/alerts.yml"},
		{"test", "rules", "testdata/alerts_test.yml", "testdata/outage_test.yml"},
	} {
		out, err := exec.CommandContext(t.Context(), promtool, args...).CombinedOutput()
		require.NoError(t, err, "%s", out)
	}
}
