package topic_test

import (
	"runtime/debug"
	"testing"

	"go.uber.org/goleak"
)

func TestMain(m *testing.M) {
	debug.SetGCPercent(400) // heaps are small, so the default collects too often
	goleak.VerifyTestMain(m)
}
