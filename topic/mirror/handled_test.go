//go:build integration

package mirror

import (
	"bytes"
	"context"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/stelelog/stele"
	"github.com/stelelog/stele/internal/testkit/simfs"
	"github.com/stelelog/stele/topic/backup"
	"github.com/stelelog/stele/topic/kv"
)

// tally lets a group count each of the topic's records once, and returns the counts as "VALUE=N VALUE=N".
func (s *site) tally() string {
	store, err := kv.Open(s.Ctx, s.Current(), "totals", kv.Config{})
	require.NoError(s, err)
	c, err := s.Current().NewConsumer(s.Ctx, stele.ConsumerConfig{Group: "totals", Topics: []string{readings}})
	require.NoError(s, err)
	defer c.Close(s.Ctx)

	for left := int(s.count()); left > 0; {
		records, err := c.Poll(s.Ctx)
		require.NoError(s, err)
		require.NoError(s, store.OnceEach(s.Ctx, records, "count", func(_ context.Context, tx *kv.Tx, r stele.ConsumerRecord) error {
			return tx.Add(kv.Add(string(r.Value), 1))
		}))
		left -= len(records)
	}

	var counts []string
	for e, err := range store.All(s.Ctx, "") {
		require.NoError(s, err)
		counts = append(counts, e.Key+"="+string(e.Value))
	}
	return strings.Join(counts, " ")
}

// backUpTopic leaves out the store.
func (s *site) backUpTopic() []byte {
	var file bytes.Buffer
	s.OK(backup.Write(s.Ctx, s.Current(), &file, backup.Config{Topics: []string{readings}}))
	return file.Bytes()
}

// deliver pushes a device's records until the centre has want.
func (s *site) deliver(centre *site, name, want string) {
	stop := s.start(centre.dial().Push, Config{Name: name})
	centre.expect(want)
	_ = stop()
}

func TestRecordsThatMirrorsSendAgainAreHandledOnce(t *testing.T) {
	run(t, func(w *world) {
		centre := w.centre(1, one)
		empty := centre.backUpTopic()

		// The devices are clones, so their topics have the same incarnation and offsets.
		first := w.device(one)
		second := w.boot(first.disk.Image(simfs.Kill))
		first.put("a b")
		second.put("x")
		first.deliver(centre, "shop-1", "a b")
		second.deliver(centre, "shop-2", "a b x")
		require.Equal(w, "a=1 b=1 x=1", centre.tally())

		centre.replaceWith(empty)
		second.put("y")
		second.deliver(centre, "shop-2", "x y")
		first.deliver(centre, "shop-1", "x y a b")
		require.Equal(w, "a=1 b=1 x=1 y=1", centre.tally())
	})
}

func TestTheNewRecordsOfAReimagedDeviceAreHandled(t *testing.T) {
	run(t, func(w *world) {
		r := w.reimage(w.centre(1, one))
		require.Equal(w, "a=1", r.centre.tally())

		r.centre.forget(r.device)
		forgotten := r.centre.backUpTopic()
		r.device.deliver(r.centre, "shop", "a x y z")
		reopened := r.centre.backUpTopic()
		require.Equal(w, "a=1 x=1 y=1 z=1", r.centre.tally())

		// The stream keeps its generation through a restore, whether the backup has it or not.
		r.device.put("late")
		r.centre.forgetAs("another", r.device)
		r.device.deliver(r.centre, "shop", "a x y z late")
		require.Equal(w, "a=1 late=1 x=1 y=1 z=1", r.centre.tally())

		for _, file := range [][]byte{forgotten, reopened} {
			r.centre.replaceWith(file)
			r.device.deliver(r.centre, "shop", "a x y z late")
			require.Equal(w, "a=1 late=1 x=1 y=1 z=1", r.centre.tally())
		}
	})
}
