//go:build integration

package mirror

import (
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/stelelog/stele"
	"github.com/stelelog/stele/internal/engine/admit"
	"github.com/stelelog/stele/internal/testkit/feature"
)

func TestTheDestinationsConsumersSkipARedrivenLetter(t *testing.T) {
	run(t, func(w *world) {
		centre := w.centre(1, one)
		device := w.device(one)
		sameName := centre.QueueWithLetters(readings)
		q := device.QueueWithLetters(readings)

		device.put("a")
		device.Redrive(q, 1)
		stop := device.pushTo(centre)
		centre.expect("a")
		_ = stop()

		// The letter was the last record, and its removal is no loss.
		require.NoError(w, device.Current().DeleteQueue(device.Ctx, readings, "q"))
		device.deleteBefore(2)
		device.put("b")
		device.pushTo(centre)
		centre.expect("a b")
		require.Empty(w, header(centre.Read(readings)[1], "stele-mirror-lost"))

		jobs, err := sameName.ReceiveWithin(centre.Ctx, 10, time.Second)
		require.NoError(w, err)
		require.Len(w, jobs, 2)
	})
}

func TestARedrivenLetterReplacesNoValueInACompactedDestination(t *testing.T) {
	run(t, func(w *world) {
		centre := w.centre(1, stele.TopicConfig{Compact: true})
		device := w.device(one)
		q := device.QueueWithLetters(readings)
		write := func(key, value string) {
			device.Write(readings, 0, stele.Record{Key: []byte(key), Value: []byte(value)})
		}

		write("k", "old")
		write("k", "new")
		device.Redrive(q, 1)
		write("l", "next")
		device.pushTo(centre)
		centre.expect("old new next")
	})
}

func TestARedrivenLetterOfACompactedSourceIsAnOrdinaryRecord(t *testing.T) {
	run(t, func(w *world) {
		centre := w.centre(1, one)
		device := w.device(stele.TopicConfig{Compact: true})
		letter := feature.Words("a")[0]
		letter.Key = []byte("k")
		letter.Headers = []stele.Header{{Key: "stele-redrive", Value: []byte("parent/q")}}

		device.Ctx = admit.KeepSkipHeaders(device.Ctx)
		device.Write(readings, 0, letter)
		require.Equal(w, letter.Headers, device.ReadRaw(readings)[0].Headers)
		device.pushTo(centre)
		centre.expect("a")
	})
}
