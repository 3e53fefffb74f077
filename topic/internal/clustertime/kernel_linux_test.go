package clustertime

import (
	"testing"

	"github.com/stretchr/testify/require"
)

func TestTheKernelIsAskedOnlyWithoutAFilter(t *testing.T) {
	require.True(t, unfiltered("NoNewPrivs:\t0\nSeccomp:\t0\nSeccomp_filters:\t0\n"))
	require.False(t, unfiltered("NoNewPrivs:\t0\nSeccomp:\t2\nSeccomp_filters:\t1\n"))
	require.False(t, unfiltered("NoNewPrivs:\t0\n"))
	t.Log("this machine's clock is synchronized:", kernelSynchronized())
}
