package kv_test

import (
	"context"
	"crypto/sha256"
	"fmt"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/stelelog/stele"
	"github.com/stelelog/stele/internal/testkit/longtest"
	"github.com/stelelog/stele/internal/testkit/testcluster"
	"github.com/stelelog/stele/topic/kv"
)

// hashedKey returns the key with a number. Such keys have no order, and compress badly.
func hashedKey(i int) string { return fmt.Sprintf("%x", sha256.Sum256(fmt.Append(nil, i)))[:32] }

// commitEach commits an op for each of the first keys until a commit fails. It returns how many have succeeded.
func commitEach(c *testcluster.Cluster, s user, keys int, op func(key string) kv.Op) (done int, _ error) {
	const perCommit = 250
	for ; done < keys; done += perCommit {
		ops := make([]kv.Op, perCommit)
		for i := range ops {
			ops[i] = op(hashedKey(done + i))
		}

		ctx, cancel := context.WithTimeout(s.ctx, 3*time.Second)
		_, err := s.Commit(ctx, ops...)
		cancel()
		if err != nil {
			return done, err
		}
		c.Sleep(5 * time.Millisecond)
	}
	return done, nil
}

// The deletions fill a memtable that also holds earlier puts, and whose table is larger than the reserve.
func TestDeletionsOnAFullDiskLeaveEnoughForAStart(t *testing.T) {
	longtest.SkipSlow(t)
	for _, tc := range []struct {
		reserveMiB, memoryMiB int64
		keys                  int
	}{
		{1, 128, 10_000},
		{4, 128, 20_000},
		{16, 1024, 90_000},
	} {
		t.Run(fmt.Sprint(tc.reserveMiB, " MiB"), func(t *testing.T) {
			if tc.keys > 10_000 {
				longtest.Skip(t)
			}

			configure := func(cfg *stele.Config) {
				cfg.JournalBytes = 0
				cfg.SegmentBytes = 0
				cfg.MemoryBytes = tc.memoryMiB << 20
				cfg.DiskReserve = tc.reserveMiB << 20
			}

			testcluster.Run(t, testcluster.Options{Nodes: 1, Config: configure, NoMetadataHashes: true}, func(c *testcluster.Cluster) {
				t := c.T
				c.StartAll()
				c.Sleep(20 * time.Second) // for the ballast
				s := open(t, c.Node(0), kv.Config{})
				s.put("kept", "value")
				_, err := commitEach(c, s, tc.keys, func(key string) kv.Op { return kv.Put(key, []byte(hashedKey(len(key))+key)) })
				require.NoError(t, err)

				c.Fill(0, tc.reserveMiB<<20*7/16)
				defer c.Member(0).FS.SetSize(0)
				c.Sleep(2 * time.Second)
				require.True(t, c.Node(0).Status().Disk.Full)

				deleted, err := commitEach(c, s, tc.keys, kv.Delete)
				t.Logf("%d deletions: %+v", deleted, c.Node(0).Status().Disk)
				require.Positive(t, deleted, "a full disk accepts deletions")
				if err != nil {
					require.ErrorAs(t, err, new(*stele.DiskFullError))
				}

				for _, stop := range []func(int){c.Kill, c.Close} {
					stop(0)
					c.Start(0)
					c.Sleep(time.Minute)
					require.Equal(t, stele.Ready, c.Node(0).Readiness().Code, c.Node(0).Readiness().Reason)

					s = open(t, c.Node(0), kv.Config{})
					require.NoError(t, errOf(s.Get(s.ctx, "kept")))
					require.ErrorIs(t, errOf(s.Get(s.ctx, hashedKey(deleted-1))), kv.ErrNotFound)
				}

				// What has waited for space goes on without a restart.
				c.Member(0).FS.SetSize(0)
				c.Sleep(time.Minute)
				_, err = commitEach(c, s, tc.keys, func(key string) kv.Op { return kv.Put(key, nil) })
				require.NoError(t, err)
			})
		})
	}
}
