//go:build integration

package mirror

import (
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/stelelog/stele"
	"github.com/stelelog/stele/internal/testkit/longtest"
	"github.com/stelelog/stele/internal/testkit/virtual"
)

// idleDay returns the bytes and syncs in a day of a device that has pushed and pulled all there is. Each sync
// adds a page to the bytes, which is a little more than Linux writes for it.
func idleDay(w *world) (bytes, syncs int64) {
	const measured = 2 * time.Hour
	settings := stele.TopicConfig{Compact: true, TombstoneAge: 90 * 24 * time.Hour}

	centre := w.centre(1, one)
	centre.Create("settings", settings)
	centre.Write("settings", 0, stele.Record{Key: []byte("price"), Value: []byte("3")})

	device := w.device(stele.TopicConfig{Retention: stele.Retention{Bytes: 1 << 30}})
	device.Create("settings", settings)
	device.Create("log", stele.TopicConfig{Partitions: 4})
	device.put("a b")
	device.pushTo(centre)
	device.start(centre.dial().Pull, Config{Topic: "settings"})
	centre.expect("a b")
	device.Until("the settings have arrived", func() bool { return device.Text("settings") == "3" })
	virtual.Sleep(10 * time.Minute)

	before := device.disk.Counts("/")
	virtual.Sleep(measured)
	after := device.disk.Counts("/")

	const perDay = int64(24 * time.Hour / measured)
	syncs = perDay * (after.Syncs - before.Syncs)
	bytes = perDay*(after.BytesWritten-before.BytesWritten) + syncs*4096
	w.Logf("a day: %d bytes in %d syncs", bytes, syncs)
	return bytes, syncs
}

func TestAnIdleDeviceSparesItsCard(t *testing.T) {
	longtest.SkipSlow(t)
	run(t, func(w *world) {
		bytes, _ := idleDay(w)
		require.LessOrEqual(w, bytes, int64(5e6))
	})
}
