package deptest

import (
	value "go/constant"
	"go/token"
	"go/types"
	"os"
	"path/filepath"
	"regexp"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
)

// orderedDurations lists the constants of different packages that must stay in order. Most are private, or in packages
// that may not import each other, so neither can be derived from the other.
var orderedDurations = []struct{ shorter, longer, reason string }{
	{"internal/feature/queue.recallGrace", "internal/engine/ext.recallTimeout",
		"jobs must be returned before the members freeze, also if a handler ignores its context"},
	{"internal/engine/producer.DeliveryTimeout", "..closeTimeout",
		"a node's close must leave its producers the time to deliver"},
	{"internal/node/peers.probeInterval", "transport.sharedQueueAfter",
		"a probe must have had the chance to overtake a call"},
	{"transport.sharedQueueAfter", "internal/engine/producer.FirstAttempt",
		"a write must learn that it is queued before it is sent again"},
	{"transport.pauseReportEvery", "internal/engine/producer.FirstAttempt",
		"a pause must restart the timeout of a write"},
	{"transport.pauseReportEvery", "internal/feature/store/stores.firstAttempt",
		"a pause must restart the timeout of a read"},
	{"transport/httptransport.waitTimeout", "transport.DefaultDialTimeout",
		"a peer must learn why it gets no connection"},
	{"topic/mirror.idleCheck", "topic.quietWait",
		"an idle mirror must ask anew before its long poll ends"},
	{"topic/mirror.reportEvery", "transport.deepIdleTimeout",
		"an idle mirror must not pay for a handshake with each report"},
	{"topic/mirror.reportEvery", "internal/feature/mirror/mirrorstate.firstSave",
		"a new leader must have heard all senders before it saves their reports"},
	{"topic/mirror.reportEvery", "internal/feature/mirror/mirrorstate.silentAfter",
		"a sender that reports must not count as silent"},
	{"topic/backup.firstPause", "internal/feature/backup/cut.MaxPause",
		"a partition refuses a longer pause"},
}

func TestDurationsOfDifferentPackagesStayInOrder(t *testing.T) {
	for _, d := range orderedDurations {
		require.Less(t, durationOf(t, d.shorter), durationOf(t, d.longer), "%s and %s: %s", d.shorter, d.longer, d.reason)
	}

	// Package transport imports netaddr, and its constant should show its value to users.
	require.Equal(t, durationOf(t, "transport.DefaultCallTimeout"), durationOf(t, "internal/network/netaddr.defaultCallTimeout"))
}

var timeUnits = strings.NewReplacer("time.Millisecond", "1e6", "time.Second", "1e9", "time.Minute", "60e9", "time.Hour", "3600e9")

// durationOf returns the value of a constant that is written as a product of numbers and a unit. name is a folder, a
// dot and an identifier.
func durationOf(t *testing.T, name string) time.Duration {
	dot := strings.LastIndex(name, ".")
	declaration := regexp.MustCompile(`(?m)^(?:const |\t)` + name[dot+1:] + ` += (.*)$`)

	files, err := filepath.Glob(filepath.Join("..", "..", "..", name[:dot], "*.go"))
	require.NoError(t, err)
	for _, file := range files {
		text, err := os.ReadFile(file)
		require.NoError(t, err)

		if match := declaration.FindSubmatch(text); match != nil && !strings.HasSuffix(file, "_test.go") {
			result, err := types.Eval(token.NewFileSet(), nil, token.NoPos, timeUnits.Replace(string(match[1])))
			require.NoError(t, err, name)
			nanoseconds, _ := value.Float64Val(result.Value)
			return time.Duration(nanoseconds)
		}
	}
	require.FailNow(t, "there is no constant "+name)
	return 0
}
