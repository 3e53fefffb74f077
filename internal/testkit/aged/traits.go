package aged

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/stelelog/stele"
	"github.com/stelelog/stele/topic/kv"
)

// A trait is a mark that the past leaves on a cluster. Its check asks the cluster, and returns nil if the mark is there.
type trait struct {
	name  string
	check func(context.Context) error
}

func (p *Past) traits() []trait {
	traits := []trait{
		p.expiry(),
		{"all nodes were off for a night", p.checkNight},
		{"a topic has gained partitions", p.checkGrowth},
		{"a topic has lost a tombstone", p.checkTombstone},
		{"a key has expired", p.checkKeyHasExpired},
		{"the store's history is trimmed", p.checkHistoryIsTrimmed},
		{"the store's log is trimmed", p.checkLogIsTrimmed},
	}
	if p.cluster.Len() > 1 {
		traits = append(traits, p.replacement())
	}
	return traits
}

// await fails the test unless a trait appears in time.
func (p *Past) await(t trait) {
	p.t.Helper()

	deadline := time.Now().Add(patience)
	err := t.check(p.call())
	for err != nil && time.Now().Before(deadline) {
		time.Sleep(time.Second)
		err = t.check(p.call())
	}
	require.NoError(p.t, err, "the cluster lacks a part of its past: %s", t.name)
}

// expiry holds once both ends of every old partition have moved since its first check.
func (p *Past) expiry() trait {
	first := map[string][]stele.OffsetRange{}

	return trait{"records expire while others are written", func(ctx context.Context) error {
		var unmoved []error
		for _, topic := range p.topics {
			if topic.Forever {
				continue
			}

			ranges, err := p.node().Offsets(ctx, topic.Name)
			if err != nil {
				return err
			}
			if first[topic.Name] == nil {
				first[topic.Name] = ranges
			}

			for i := range max(topic.Partitions, 1) {
				before := first[topic.Name][i]
				if now := ranges[i]; now.Start == before.Start || now.End == before.End {
					unmoved = append(unmoved, fmt.Errorf("%s/%d had the offsets %v, and has %v", topic.Name, i, before, now))
				}
			}
		}
		return errors.Join(unmoved...)
	}}
}

// checkNight looks for the pause between the last record of the evening and the first of the morning.
func (p *Past) checkNight(ctx context.Context) error {
	records, err := p.read(ctx, Grown)
	if err != nil {
		return err
	}
	slices.SortFunc(records, func(a, b stele.TopicRecord) int { return a.Timestamp.Compare(b.Timestamp) })

	var longest time.Duration
	for i := 1; i < len(records); i++ {
		longest = max(longest, records[i].Timestamp.Sub(records[i-1].Timestamp))
	}
	if longest < p.age-2*evening {
		return fmt.Errorf("the longest pause in %s is %v", Grown, longest)
	}
	return nil
}

// checkGrowth expects added partitions that are still complete, beside older ones that are not.
func (p *Past) checkGrowth(ctx context.Context) error {
	ranges, err := p.node().Offsets(ctx, Grown)
	if err != nil {
		return err
	}

	last := ranges[len(ranges)-1]
	if len(ranges) != partitionsAfter || ranges[0].Start == 0 || last.Start > 0 || last.End == 0 {
		return fmt.Errorf("%s has the offsets %v", Grown, ranges)
	}
	return nil
}

func (p *Past) checkTombstone(ctx context.Context) error {
	records, err := p.read(ctx, Compacted)
	if err != nil {
		return err
	}

	for _, record := range records {
		if string(record.Key) == deletedItem {
			return fmt.Errorf("%s still has the deleted key, at offset %d", Compacted, record.Offset)
		}
	}
	return nil
}

func (p *Past) checkKeyHasExpired(ctx context.Context) error {
	store, err := kv.Open(ctx, p.node(), Store, kv.Config{})
	if err != nil {
		return err
	}

	// The two keys were written together.
	if _, err := store.Get(ctx, LastingKey); err != nil {
		return err
	}
	if _, err := store.Get(ctx, ExpiredKey); !errors.Is(err, kv.ErrNotFound) {
		return errors.Join(fmt.Errorf("the key %s is not gone", ExpiredKey), err)
	}
	return nil
}

func (p *Past) checkHistoryIsTrimmed(ctx context.Context) error {
	store, err := kv.Open(ctx, p.node(), Store, kv.Config{})
	if err != nil {
		return err
	}

	for _, err := range store.Watch(ctx, "", p.firstRevision) {
		if errors.Is(err, kv.ErrCompacted) {
			return nil
		}
		return errors.Join(errors.New("a watch from the first revision did not get ErrCompacted"), err)
	}
	return errors.New("a watch ended without an error")
}

func (p *Past) checkLogIsTrimmed(ctx context.Context) error {
	ranges, err := p.node().Offsets(ctx, storeTopic)
	if err != nil {
		return err
	}

	if commands := ranges[0]; commands.Start == 0 {
		return fmt.Errorf("the log has the offsets %v", commands)
	}
	return nil
}

// replacement holds once the old member is gone. The cluster removes it only after its replicas have been rebuilt.
func (p *Past) replacement() trait {
	return trait{"a member was replaced", func(context.Context) error {
		members := p.node().Members()
		if len(members) != p.cluster.Len() {
			return fmt.Errorf("%d nodes have %d memberships", p.cluster.Len(), len(members))
		}

		isOld := func(m stele.Member) bool { return m.Node == p.replaced }
		if p.replaced == 0 || slices.ContainsFunc(members, isOld) {
			return errors.New("no member has left")
		}
		return nil
	}}
}

// read returns the records that a topic has now.
func (p *Past) read(ctx context.Context, topic string) (records []stele.TopicRecord, _ error) {
	reader, err := p.node().NewTopicReader(ctx, stele.TopicReaderConfig{
		Topics:      []string{topic},
		StopAtEnd:   true,
		SkipRemoved: true,
	})
	if err != nil {
		return nil, err
	}
	defer reader.Close()

	for record, err := range reader.Records(ctx) {
		if err != nil {
			return nil, err
		}
		records = append(records, record)
	}
	return records, nil
}
