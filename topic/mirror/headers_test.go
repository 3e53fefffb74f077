//go:build integration

package mirror

import (
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/stelelog/stele"
)

func TestARecordDoesNotReturnThroughACircleOfPushes(t *testing.T) {
	run(t, func(w *world) {
		var sites []*site
		for _, name := range []string{"a", "b", "c"} {
			s := w.cluster(name, 1)
			s.Create(readings, one)
			sites = append(sites, s)
		}
		for i, s := range sites {
			s.start(sites[(i+1)%len(sites)].dial().Push, Config{})
		}

		for i, word := range []string{"x", "y", "z"} {
			sites[i].put(word)
			time.Sleep(5 * time.Second)
		}
		for _, s := range sites {
			s.expect("x y z")
		}

		twice := sites[2].Read(readings)[0]
		require.Equal(w, "b", header(twice, "stele-mirror-source"))
		require.Equal(w, "a", header(twice, "stele-mirror-earlier-source"))
	})
}

func TestAPullOfWhatWasPushedStops(t *testing.T) {
	run(t, func(w *world) {
		centre := w.centre(1, one)
		device := w.device(one)
		device.pushTo(centre)
		stop := device.start(centre.dial().Pull, Config{})

		centre.put("a")
		device.expect("a")
		device.put("b")
		device.expectRefusal("offset 1: it came from the destination", "Config.To")
		centre.expect("a b")
		device.expect("a b")

		_ = stop()
		device.Create("all", one)
		device.start(centre.dial().Pull, Config{To: "all"})
		device.put("c")
		device.Until("the advice works", func() bool { return device.Text("all") == "a b c" })
		require.Nil(w, device.problem("mirror_refused"))
	})
}

func TestARecordCannotNameItsOwnSource(t *testing.T) {
	run(t, func(w *world) {
		centre := w.centre(1, one)
		device := w.device(one)
		device.Write(readings, 0, stele.Record{Value: []byte("a"), Headers: []stele.Header{{Key: headerSource, Value: []byte("other")}}})
		device.pushTo(centre)
		centre.expect("a")
		require.Equal(w, "shop", header(centre.Read(readings)[0], headerSource))
	})
}
