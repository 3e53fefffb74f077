package group_test

import (
	"context"
	"errors"
	"slices"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/stelelog/stele"
	"github.com/stelelog/stele/internal/engine/ext"
	"github.com/stelelog/stele/internal/feature/group/groupstate"
	"github.com/stelelog/stele/internal/testkit/longtest"
	"github.com/stelelog/stele/internal/testkit/testcluster"
	"github.com/stelelog/stele/internal/testkit/virtual"
)

// These tests follow a group that commits among the records that are older than itself.

// commitOne joins, commits one record and leaves. It returns the record's offset.
func (f *fixture) commitOne() stele.Offset {
	f.t.Helper()
	c := f.join(stele.ConsumerConfig{MaxPollRecords: 1})
	offset := f.poll(c, 1)[0].Offset
	require.NoError(f.t, errors.Join(c.Commit(f.ctx), c.Close(f.ctx)))
	return offset
}

// storedPosition returns what the coordinator has for partition 0.
func (f *fixture) storedPosition() ext.Position {
	f.t.Helper()
	parts, err := f.node().Internals().Await(f.ctx, "test", 0)
	require.NoError(f.t, err)
	response, err := parts.Groups.Call(f.ctx, groupstate.Request{Op: groupstate.OpDescribe, Group: "g"})
	require.NoError(f.t, err)
	return response.Group.Topics[0].Slots[0].Position
}

func (f *fixture) lists(code string) bool {
	f.t.Helper()
	problems, err := f.node().Problems(f.ctx)
	require.NoError(f.t, err)
	return slices.ContainsFunc(problems, func(p stele.Problem) bool { return p.Code == code })
}

func TestANewGroupGoesOnAfterAFailedFirstDeployment(t *testing.T) {
	longtest.SkipSlow(t)
	bug := errors.New("a bug")

	deployments := map[string]func(*fixture, *stele.Consumer){
		"fails at the 50th record": func(f *fixture, c *stele.Consumer) {
			handled := 0
			require.ErrorIs(f.t, c.Run(f.ctx, func(context.Context, stele.ConsumerRecord) error {
				if handled++; handled == 50 {
					return bug
				}
				return nil
			}), bug)
		},
		"runs for 10 s": func(f *fixture, c *stele.Consumer) {
			require.ErrorIs(f.t, c.Run(f.Within(10*time.Second), func(context.Context, stele.ConsumerRecord) error {
				time.Sleep(200 * time.Millisecond)
				return nil
			}), context.DeadlineExceeded)
		},
	}

	for name, deploy := range deployments {
		t.Run(name, func(t *testing.T) {
			runAged(t, 8, func(t *testing.T, f *fixture) {
				c := f.join(stele.ConsumerConfig{})
				deploy(f, c)
				require.NoError(t, c.Close(f.ctx))

				virtual.Sleep(retention - 30*time.Second)
				expired := func(p stele.GroupPartition) bool { return p.Offset >= 0 && p.Offset < p.Start }
				require.True(t, slices.ContainsFunc(f.describe().Partitions, expired))

				f.catchUp(f.join(stele.ConsumerConfig{}))
			})
		})
	}
}

func TestAStoppedGroupIsListedOnlyOnceItCannotGoOn(t *testing.T) {
	longtest.SkipSlow(t)

	for name, begin := range map[string]func(*fixture){
		"with a commit":    func(f *fixture) { f.commitOne() },
		"without a commit": func(f *fixture) { require.NoError(f.t, f.join(stele.ConsumerConfig{}).Close(f.ctx)) },
	} {
		t.Run(name, func(t *testing.T) {
			run(t, 1, 2, func(t *testing.T, f *fixture) {
				f.Allow(time.Hour)
				f.ctx = f.Ctx
				f.write(5, 1)
				f.trim(1, 1)
				begin(f)
				f.write(2, 1)
				virtual.Sleep(2 * time.Minute)

				f.trim(1, 5)
				virtual.Sleep(7 * time.Minute)
				require.False(t, f.lists("group_losing_records"))

				f.trim(1, 6)
				virtual.Sleep(7 * time.Minute)
				require.True(t, f.lists("group_losing_records"))
				f.requireGap(1, 5)
			})
		})
	}
}

func TestTheErrorOfAGapNamesTheWayOut(t *testing.T) {
	run(t, 1, 2, func(t *testing.T, f *fixture) {
		f.consume(0)
		f.write(3, 1)
		f.trim(1, 1)

		c := f.join(stele.ConsumerConfig{})
		_, err := c.Poll(f.ctx)
		require.ErrorAs(t, err, new(*stele.OutOfRangeError))
		require.ErrorContains(t, err, "SkipRemoved")
		require.ErrorContains(t, err, "`stele group seek -group g -topic orders -partition 1 -to start`")
		require.NoError(t, c.Close(f.ctx))

		require.NoError(t, f.node().SeekGroup(f.ctx, "g", "orders", stele.FromStart(), 1))
		f.consume(2)
	})
}

// Releases up to 0.11.0 use the stored position as it is.
func TestAStoredLimitIsAnOrdinaryOffsetToAnOlderRelease(t *testing.T) {
	run(t, 1, 1, func(t *testing.T, f *fixture) {
		f.write(4, 0)
		f.trim(0, 1)
		f.commitOne()

		at := f.storedPosition()
		require.EqualValues(t, 2, at.Offset)
		require.Equal(t, ext.OldestUpTo(4).Guard, at.Guard)
		_, limited := at.Limit()
		require.False(t, limited)
		require.True(t, at.Guard.Admit(at.Offset, 0, 0))
		require.Equal(t, ext.GuardFrom(0), at.Guard, "its first read restores the usual guard")

		f.consume(2)
		require.Equal(t, ext.GuardFrom(0), f.storedPosition().Guard, "the first pass is over")
	})
}

// The partition did not respond when the group was created, or the group is from release 0.9.0.
func TestALimitThatTheFirstReadFindsIsStoredToo(t *testing.T) {
	run(t, 1, 1, func(t *testing.T, f *fixture) {
		f.write(5, 0)
		f.trim(0, 1)
		f.send(groupstate.OpRestore, groupstate.Slot{Position: ext.Oldest()})

		c := f.join(stele.ConsumerConfig{})
		require.Error(t, c.Run(f.ctx, func(context.Context, stele.ConsumerRecord) error { return errors.New("a bug") }))
		require.NoError(t, c.Close(f.ctx))

		f.trim(0, 3)
		require.EqualValues(t, 3, f.commitOne())

		f.write(2, 0)
		f.trim(0, 6)
		f.requireGap(0, 5)
	})
}

func TestASeekToAnOffsetPromisesEveryLaterRecord(t *testing.T) {
	run(t, 1, 1, func(t *testing.T, f *fixture) {
		f.write(6, 0)
		f.trim(0, 1)
		f.commitOne()

		require.NoError(t, f.node().SeekGroup(f.ctx, "g", "orders", stele.FromOffset(3), 0))
		f.trim(0, 4)
		f.requireGap(0, 3)
	})
}

func TestCompactionDuringAFirstPassHidesNoTombstone(t *testing.T) {
	// begin leaves the group at offset 2 with the key "tea", whose tombstone has offset 3.
	begin := func(f *fixture) {
		for _, key := range []string{"old", "tea", "jam"} {
			f.Write("orders", 0, stele.Record{Key: []byte(key), Value: []byte("1")})
		}
		f.Write("orders", 0, stele.Record{Key: []byte("tea")}, stele.Record{Key: []byte("jam"), Value: []byte("2")})
		f.trim(0, 1)
		f.commitOne()

		f.OK(f.node().UpdateTopic(f.ctx, "orders", func(c *stele.TopicConfig) {
			c.Compact = true
			c.TombstoneAge = time.Second
		}))
		virtual.Sleep(15 * time.Second)
	}

	for _, skips := range []bool{false, true} {
		run(t, 1, 1, func(t *testing.T, f *fixture) {
			begin(f)
			if skips {
				require.NoError(t, f.node().SeekGroup(f.ctx, "g", "orders", stele.FromOffset(3)))
			}

			_, err := f.join(stele.ConsumerConfig{}).Poll(f.ctx)
			require.ErrorIs(t, err, stele.ErrMissedDelete)
		})
	}
}

func TestAForcedRecoveryLowersALimitToTheFirstReusedOffset(t *testing.T) {
	for name, stored := range map[string]ext.Position{
		"with a commit":    {Mark: ext.Mark{Offset: 2}, Guard: ext.OldestUpTo(100).Guard},
		"without a commit": ext.OldestUpTo(100),
	} {
		t.Run(name, func(t *testing.T) {
			recovering := false
			run(t, 3, 1, func(t *testing.T, f *fixture) {
				// The coordinator's replica has survived with more than the partition's.
				f.write(6, 0)
				f.trim(0, 1)
				f.send(groupstate.OpRestore, groupstate.Slot{Position: stored})
				virtual.Sleep(time.Second) // for the followers

				for i := range 3 {
					f.Kill(i)
				}
				recovering = true
				f.Restart(0)
				f.WaitReady(0)
				f.OK(f.node().SetReplicas(f.ctx, "orders", 1))

				f.trim(0, 3)
				require.EqualValues(t, 3, f.commitOne())

				f.write(3, 0)
				f.trim(0, 7)
				f.requireGap(0, 6)
			}, func(cfg *stele.Config) {
				if recovering {
					testcluster.RecoverDir(t, *cfg)
				}
			})
		})
	}
}
