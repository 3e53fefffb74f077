//go:build integration

package programs

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"slices"
	"sync/atomic"
	"time"

	"github.com/stelelog/stele"
)

const (
	delayedChild = "reminders"
	toggledChild = "mirror"
	childDelay   = 10 * time.Second
)

// fanoutWorkload has a delayed child that is always attached, and another that clients
// keep attaching and detaching.
//
// Property: F2, F3
type fanoutWorkload struct {
	feed
	arrivals map[string]time.Time // in the delayed child, when first seen

	toggling    atomic.Bool // held by the client that works on the next change
	next        toggleStep
	attachments []attachment
}

type toggleStep int

const (
	toggleAttach toggleStep = iota
	toggleAttaching
	toggleDetach
	toggleDetaching
	toggleMeasure
)

// An attachment is one period in which the toggled child was attached.
type attachment struct {
	attach   interval       // from the first call to the one that succeeded
	detached bool           // Detach was called
	ends     []stele.Offset // of the child after Detach returned; nil until then
}

func newFanoutWorkload(r *trial) workload {
	return &fanoutWorkload{feed: feed{trial: r, topic: "bookings"}, arrivals: map[string]time.Time{}}
}

func (f *fanoutWorkload) topics() []workloadTopic {
	cfg := stele.TopicConfig{Partitions: 2}
	return []workloadTopic{{f.topic, cfg}, {delayedChild, cfg}, {toggledChild, cfg}}
}

func (f *fanoutWorkload) prepare(ctx context.Context, n *stele.Node) error {
	return n.Attach(ctx, f.topic, delayedChild, stele.AttachConfig{Delay: childDelay})
}

func (f *fanoutWorkload) write(c *client) {
	c.withProducer(stele.ProducerConfig{}, func(producer *stele.Producer) {
		for c.think(writeEvery) {
			_, _ = f.produce(c, producer)
			if f.toggling.CompareAndSwap(false, true) {
				_ = c.call(func(ctx context.Context) error { return f.toggle(ctx, c) })
				f.toggling.Store(false)
			}
		}
	})
}

// toggle sometimes begins a change of the toggled child, and continues one that has begun.
func (f *fanoutWorkload) toggle(ctx context.Context, c *client) error {
	last := func() *attachment { return &f.attachments[len(f.attachments)-1] }
	switch {
	case f.next == toggleAttach && c.rng.IntN(10) == 0:
		f.attachments = append(f.attachments, attachment{attach: interval{f.now(), never}})
		f.next++
	case f.next == toggleDetach && c.rng.IntN(40) == 0:
		last().detached = true
		f.next++
	}
	switch f.next {
	case toggleAttaching:
		if err := f.attach(ctx, c.node); err != nil {
			return err
		}
		last().attach.ended = f.now()
		f.next++
	case toggleDetaching:
		if err := c.node.Detach(ctx, f.topic, toggledChild); err != nil && !errors.Is(err, stele.ErrNotAttached) {
			return err
		}
		f.next++
		fallthrough
	case toggleMeasure:
		ranges, err := c.node.Offsets(ctx, toggledChild)
		if err != nil {
			return err
		}
		for _, r := range ranges {
			last().ends = append(last().ends, r.End)
		}
		f.next = toggleAttach
	}
	return nil
}

// attach attaches the toggled child, which first has to grow if the parent has grown.
func (f *fanoutWorkload) attach(ctx context.Context, n *stele.Node) error {
	for {
		err := n.Attach(ctx, f.topic, toggledChild, stele.AttachConfig{})
		if _, differs := errors.AsType[*stele.InvalidError](err); !differs {
			return err
		}
		parent, err := n.DescribeTopic(ctx, f.topic)
		if err == nil {
			_, err = n.AddPartitions(ctx, toggledChild, uint32(len(parent.Partitions)))
		}
		if err != nil {
			return err
		}
	}
}

// consume notes when records appear in the delayed child.
func (f *fanoutWorkload) consume(c *client) {
	for c.sleep(2 * time.Second) {
		var r *stele.TopicReader
		if c.call(func(ctx context.Context) (err error) {
			r, err = c.node.NewTopicReader(ctx, stele.TopicReaderConfig{Topics: []string{delayedChild}})
			return err
		}) != nil {
			continue
		}
		for record, err := range r.Records(c.ctx) {
			if c.vet(err) != nil {
				break
			}
			f.record(func() {
				if _, seen := f.arrivals[string(record.Value)]; !seen {
					f.arrivals[string(record.Value)] = time.Now()
					f.completed.Add(1)
				}
			})
		}
		r.Close()
	}
}

func (f *fanoutWorkload) check(ctx context.Context, n *stele.Node) error {
	logs, err := readLogs(ctx, n, f.topic, delayedChild, toggledChild)
	if err != nil {
		return err
	}
	if !maps.EqualFunc(logs[0], logs[1], slices.Equal) {
		return fmt.Errorf("the delayed child differs from its parent: %w", checkAttachments([]attachment{{}}, f.writes, logs[0], logs[1]))
	}
	return f.inspect(func() error {
		return errors.Join(
			checkWrites(f.writes, logs[0]),
			checkDelay(f.writes, f.arrivals, &f.p.clocks),
			checkAttachments(f.attachments, f.writes, logs[0], logs[2]),
		)
	})
}

// checkDelay checks that no record arrived early while the clocks were reliable.
func checkDelay(writes []*write, arrivals map[string]time.Time, clocks *clockFaults) error {
	for _, w := range writes {
		at, arrived := arrivals[w.value]
		if arrived && at.Sub(w.sent) < childDelay && clocks.reliable(at) {
			return fmt.Errorf("%+v arrived after %v", *w, at.Sub(w.sent))
		}
	}
	return nil
}

// checkAttachments checks that each attachment copied one run of each of the parent's
// partitions, and that the child has nothing else.
func checkAttachments(attachments []attachment, writes []*write, parent, child topicLog) error {
	byValue := map[string]*write{}
	for _, w := range writes {
		byValue[w.value] = w
	}
	partitions := maps.Clone(parent)
	maps.Copy(partitions, child)
	for partition := range partitions {
		var from stele.Offset
		for _, a := range attachments {
			to := stele.Offset(len(child[partition]))
			if int(partition) < len(a.ends) {
				to = min(to, a.ends[partition])
			} else if a.ends != nil {
				to = 0
			}
			if err := checkRun(a, byValue, parent[partition], child[partition][from:to]); err != nil {
				return fmt.Errorf("partition %d, offsets %d to %d, attachment %+v: %w", partition, from, to, a, err)
			}
			from = to
		}
		if late := child[partition][from:]; len(late) > 0 {
			return fmt.Errorf("partition %d received %q while detached", partition, late)
		}
	}
	return nil
}

// checkRun checks the records that one attachment copied from one partition.
func checkRun(a attachment, writes map[string]*write, parent, run []string) error {
	first := len(parent)
	if len(run) > 0 {
		first = slices.Index(parent, run[0])
	} else if a.detached {
		return nil
	}
	if first < 0 || !slices.Equal(run, parent[first:min(first+len(run), len(parent))]) {
		return fmt.Errorf("%q is not a run of the parent", run)
	}
	if !a.detached && first+len(run) < len(parent) {
		return fmt.Errorf("%q was not copied", parent[first+len(run)])
	}
	for i, v := range parent[:first+len(run)] {
		switch w := writes[v]; {
		case w == nil: // checkWrites reports it
		case i < first && w.began > a.attach.ended:
			return fmt.Errorf("%+v was skipped", *w)
		case i >= first && w.effect == happened && w.ended < a.attach.began:
			return fmt.Errorf("%+v precedes the attachment", *w)
		}
	}
	return nil
}

func (f *fanoutWorkload) output(ctx context.Context, n *stele.Node) ([]string, error) {
	logs, err := readLogs(ctx, n, delayedChild)
	if err != nil {
		return nil, err
	}
	return slices.Concat(slices.Collect(maps.Values(logs[0]))...), nil
}
