package kv_test

import (
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/stelelog/stele/topic/kv"
)

func TestAnInvalidArgumentIsNotBlamedOnTheMetadata(t *testing.T) {
	_, err := kv.Open(t.Context(), nil, "s", kv.Config{})
	require.EqualError(t, err, "stele: node is nil: want an open node")
}
