package main

import (
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/stelelog/stele/examples/internal/demo"
	"github.com/stelelog/stele/internal/testkit/longtest"
)

func TestRun(t *testing.T) {
	longtest.Skip(t)
	require.NoError(t, demo.Run(run))
}
