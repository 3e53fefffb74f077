package backup

import (
	"context"
	"fmt"
	"slices"

	"github.com/stelelog/stele/internal/reserved"
	"github.com/stelelog/stele/metastore"
)

// A restore creates only the topics of a chain's last backup, because only those are at one consistent cut. An
// increment therefore drops a topic only if that was deleted, and a restore names the topics that were dropped.

// maxNamed bounds the topics that an error names.
const maxNamed = 20

// checkSelection refuses the topics of an increment if they omit a topic that it could continue.
func (c *cluster) checkSelection(ctx context.Context, selected []string, parent *trailer) error {
	if len(selected) == 0 || len(parent.topics) == 0 {
		return nil
	}

	// Stale metadata could lack a topic, which would then pass for deleted.
	if err := c.bounded(ctx, c.Meta.Barrier); err != nil {
		return wrap(err, "list topics")
	}

	selected = slices.Sorted(slices.Values(selected))
	var omitted []string
	for _, e := range parent.topics {
		if _, ok := slices.BinarySearch(selected, e.name); ok || reserved.IsHidden(e.name) { // a hidden topic follows its owner
			continue
		}
		if t, err := c.Meta.TopicByIncarnation(e.incarnation); err == nil && t.State == metastore.TopicActive {
			omitted = append(omitted, e.name)
		}
	}
	if len(omitted) == 0 {
		return nil
	}

	names := fmt.Sprintf("%q", omitted[:min(len(omitted), maxNamed)])
	if len(omitted) > maxNamed {
		names += fmt.Sprintf(" and %d more", len(omitted)-maxNamed)
	}
	return &metastore.InvalidError{
		Field:   "Config.Topics",
		Value:   "a list without " + names,
		Allowed: "every topic of the previous backup, or the chain would not restore them; to back up fewer topics, take a full backup",
	}
}

// noteTopics remembers the topics of one backup of the chain.
func (r *restore) noteTopics(h *header) {
	for _, t := range h.topics {
		if !reserved.IsHidden(t.name) {
			r.inChain[t.name] = true
		}
	}
}

// leftOut returns the sorted names of the topics that the chain has dropped, or nil.
func (r *restore) leftOut() (names []string) {
	// The caller has got every topic that it selected; see checkNames.
	if len(r.cfg.Topics) > 0 {
		return nil
	}

	for name := range r.inChain {
		if r.chain.trailer.find(name) == nil {
			names = append(names, name)
		}
	}
	slices.Sort(names)
	return names
}
