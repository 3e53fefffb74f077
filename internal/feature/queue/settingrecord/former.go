package settingrecord

import (
	"context"
	"errors"
	"slices"

	"github.com/stelelog/stele/metastore"
	"github.com/stelelog/stele/storage"
)

const (
	deadLetterField = "DeadLetter"
	// maxFormer bounds the former dead-letter topics of a queue. Beyond it, the oldest is forgotten.
	maxFormer = 64
)

// FormerTopics names the topics that a queue has had for dead letters, and in which some may still wait.
// It needs a member's metadata, and is safe for concurrent use.
type FormerTopics struct {
	Meta         *metastore.Store
	Topic, Queue string
	Incarnation  storage.Incarnation // of Topic
}

func (f FormerTopics) key() string { return Key(f.Topic, f.Queue+"/former") }

// List returns the topics according to the local metadata, the latest first.
func (f FormerTopics) List() []string {
	names, _ := f.read()
	return names
}

func (f FormerTopics) read() (names []string, setting string) {
	setting, _, _ = f.Meta.Setting(f.key()) // a node whose metadata has failed changes nothing either
	of, values, err := Decode(setting)
	if err != nil || of != f.Incarnation {
		return nil, setting
	}
	return values[deadLetterField], setting
}

// Add enters a topic. It is safe to repeat.
func (f FormerTopics) Add(ctx context.Context, name string) error {
	return f.put(ctx, name, true)
}

// Remove forgets a topic. It is safe to repeat.
func (f FormerTopics) Remove(ctx context.Context, name string) error {
	return f.put(ctx, name, false)
}

func (f FormerTopics) put(ctx context.Context, name string, present bool) error {
	for {
		if err := f.Meta.Barrier(ctx); err != nil {
			return err
		}

		names, from := f.read()
		names = slices.DeleteFunc(names, func(other string) bool { return other == name })
		if present {
			names = slices.Insert(names, 0, name) // the oldest is dropped beyond maxFormer
		}

		to := ""
		if len(names) > 0 {
			to = Values{deadLetterField: names[:min(len(names), maxFormer)]}.Encode(f.Incarnation)
		}
		if err := f.Meta.SwapSetting(ctx, f.key(), from, to); !errors.Is(err, metastore.ErrStale) {
			return err
		}
	}
}
