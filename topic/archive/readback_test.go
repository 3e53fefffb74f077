package archive

import (
	"bytes"
	"context"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/stelelog/stele/internal/testkit/bucket"
	"github.com/stelelog/stele/internal/testkit/longtest"
	"github.com/stelelog/stele/topic/backup"
)

func invertAt(i int) func([]byte) []byte {
	return func(b []byte) []byte {
		b = bytes.Clone(b)
		b[i] ^= 0x80
		return b
	}
}

func invertMiddle(b []byte) []byte { return invertAt(len(b) / 2)(b) }

func firstHalf(b []byte) []byte { return b[:len(b)/2] }

func TestDamageIsReportedAndHealed(t *testing.T) {
	longtest.SkipSlow(t)
	for name, c := range map[string]struct {
		key    string
		damage func([]byte) []byte
	}{
		"a missing part":              {"point-parts", remove},
		"a truncated part":            {"point-parts", firstHalf},
		"a bit of a part":             {"point-parts", invertMiddle},
		"a bit of a backup's version": {"point-parts", invertAt(8)},
		"a missing first point":       {"/points/00000000000000000001", remove},
		"a truncated point":           {"/points/00000000000000000002", firstHalf},
		"a bit of the last point":     {"/points/00000000000000000003", invertMiddle},
	} {
		t.Run(name, func(t *testing.T) {
			run(t, 1, Config{Keep: 4 * time.Minute}, func(s *site) { // a pass each minute
				history := s.status().History
				s.Write("t", 0, large(3)...)
				s.sync()
				s.put("a")
				s.sync()
				time.Sleep(75 * time.Second) // so that they have been read once
				require.Zero(s, s.status().Breaks)
				s.store.Change(s.store.Keys(c.key)[0], c.damage)
				time.Sleep(70 * time.Second)

				require.Len(s, s.listed("archive_break"), 1)
				require.Len(s, s.store.Keys("/bases/"), 1)
				require.Empty(s, s.listed("archive_damaged"))
				require.Equal(s, "large large large a", s.restored(Query{History: history}, "t"))
			})
		})
	}
}

func TestDamageToABaseIsHealedWithTheDefaults(t *testing.T) {
	longtest.Skip(t)
	run(t, 1, Config{}, func(s *site) {
		s.Allow(3 * time.Hour)
		s.Write("t", 0, large(3)...)
		s.sync()
		for i, key := range []string{"point-parts", "base-parts"} {
			s.store.Change(s.store.Keys(key)[0], invertMiddle)
			time.Sleep(61 * time.Minute)
			require.EqualValues(s, i+1, s.status().Breaks)
			require.Len(s, s.store.Keys("/bases/"), i+1)
		}
		require.Equal(s, "large large large", s.scanned(Query{}, "t"))
	})
}

func TestDamagedBasesReplaceNothing(t *testing.T) {
	run(t, 1, brief, func(s *site) {
		s.store.SetFault(func(_ context.Context, r bucket.Request, do func() error) error {
			err := do()
			if r.Is("create", "base-parts") {
				s.store.Change(r.Key, invertMiddle)
			}
			return err
		})
		s.Write("t", 0, large(3)...)
		time.Sleep(4 * time.Minute)
		require.Len(s, s.listed("archive_damaged"), 1)
		require.NotEmpty(s, s.store.Keys("/points/00000000000000000001"), "the intact chain stays")

		s.store.SetFault(nil)
		s.Until("a base is intact", func() bool { return len(s.listed("archive_damaged")) == 0 })
		require.Equal(s, "large large large", s.scanned(Query{}, "t"))
	})
}

func TestReadingBackKeepsToItsBudget(t *testing.T) {
	run(t, 1, Config{}, func(s *site) {
		for range 10 {
			s.put("a")
			s.sync()
		}
		for range 3 {
			s.Write("t", 0, large(8)...)
		}
		s.sync()
		s.archivers[0].Close()
		c, last := s.archivers[0].engine.store, s.status().Point
		h, err := c.inventory(s.Ctx, s.status().History)
		require.NoError(s, err)

		var r reader
		defer r.abandon()
		r.root = 1
		read := map[string]bool{}
		s.store.SetFault(func(_ context.Context, q bucket.Request, do func() error) error {
			if q.Is("get", "/points/") {
				read[q.Key] = true
			}
			return do()
		})
		for pass := 1; pass <= 2; pass++ {
			require.NoError(s, r.reread(s.Ctx, c, h, 11, 5.0/rereadBackups))
			require.Len(s, read, 5*pass, "each pass continues after the last")
		}

		// The last point has about 9 MiB.
		parts := s.store.Keys("point-parts")
		s.store.Change(parts[len(parts)-1], func(b []byte) []byte { return invertAt(len(b) - 1)(b) })
		r.next = last - 2
		for range 2 {
			require.NoError(s, r.reread(s.Ctx, c, h, last, 4.0*(1<<20)/rereadBytes))
		}
		err = r.reread(s.Ctx, c, h, last, 4.0*(1<<20)/rereadBytes)
		require.ErrorIs(s, err, backup.ErrCorrupt, "a large backup takes several passes")
		require.True(s, strings.HasPrefix(err.Error(), pointsOf(h.history).manifest(last)), "%v", err)
	})
}
