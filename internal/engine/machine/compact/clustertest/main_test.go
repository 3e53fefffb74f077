//go:build integration

package clustertest

import (
	"testing"

	"github.com/stelelog/stele/internal/testkit/testmain"
)

func TestMain(m *testing.M) { testmain.Virtual(m) }
