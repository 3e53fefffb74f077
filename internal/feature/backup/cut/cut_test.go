package cut

import (
	"fmt"
	"os"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/stelelog/stele/internal/engine/ext"
	"github.com/stelelog/stele/internal/testkit/virtual"
)

var (
	request  = Request{OpCut, 300, "a", 5, time.Second, ext.SetOf(ext.Relay, ext.Fanout)}
	snapshot = ext.Snapshot{Term: 2, Start: 5, End: 300, Features: ext.SetOf(ext.Queues, ext.Relay), States: [ext.MaxID + 1][]byte{ext.Relay: {1, 0}}}
)

func TestGoldenFormats(t *testing.T) {
	want, err := os.ReadFile("testdata/formats-v1.golden")
	require.NoError(t, err)
	require.Equal(t, string(want), fmt.Sprintf("%x\n%x\n", request.encode(), encodeSnapshot(&snapshot)), "a changed format needs a new version")
}

func FuzzFormats(f *testing.F) {
	f.Add(request.encode())
	f.Add(encodeSnapshot(&snapshot))
	f.Fuzz(func(t *testing.T, data []byte) {
		if r, err := decodeRequest(data); err == nil {
			again, err := decodeRequest(r.encode())
			require.NoError(t, err)
			require.Equal(t, r, again)
		}
		if s, err := decodeSnapshot(data); err == nil {
			again, err := decodeSnapshot(encodeSnapshot(&s))
			require.NoError(t, err)
			require.Equal(t, encodeSnapshot(&s), encodeSnapshot(&again))
		}
	})
}

func TestGateOpensByItself(t *testing.T) {
	virtual.Test(t, func(t *testing.T) {
		var g Gate
		g.pause(1, time.Second)
		g.pause(2, MaxPause)
		time.AfterFunc(time.Millisecond, func() { g.pause(2, 0) })
		began := time.Now()
		require.NoError(t, g.Wait(t.Context()))
		require.Equal(t, time.Second, time.Since(began))
	})
}
