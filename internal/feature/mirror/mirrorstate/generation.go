package mirrorstate

import (
	"context"
	"encoding/binary"
	"maps"

	"github.com/stelelog/stele/internal/codec"
)

// Handlers know a mirrored record by its stream and its offset in the source. A source that returns after it was
// forgotten may have other records at those offsets, as a device does that was imaged again. So partition 0 draws a new
// generation before it forgets a source, and each stream keeps the generation in which it was opened there. A restored
// destination has the same generations, so that handlers recognize the records that a mirror sends again.
//
// This needs cluster version 13. See format.go for the notation.
//
//	command   version (1) | 16 (set the generation) | generation
//	request   version (1) | 17 (generation) | stream ID (16)
//	response  generation

// A Generation is random. It is 0 until the first source is forgotten.
type Generation uint64

func encodeSetGeneration(g Generation) []byte {
	return binary.AppendUvarint(begin(opSetGeneration), uint64(g))
}

func encodeGeneration(id ID) []byte { return append(begin(opGeneration), id[:]...) }

// Generation returns the generation of a stream that partition 0, which r must address, has open.
func (r Remote) Generation(ctx context.Context, id ID) (Generation, error) {
	response, err := r.Host.Call(ctx, r.request(encodeGeneration(id)))
	if err != nil {
		return 0, err
	}
	d := codec.NewDecoder(response, errMalformed)
	return Generation(d.Uvarint()), d.End()
}

// HasGenerations reports whether any generation is not 0.
func (s *State) HasGenerations() bool { return s.generation != 0 || len(s.generations) > 0 }

// setGeneration gives an open stream a generation.
func (s *State) setGeneration(id ID, g Generation) {
	if g != 0 { // equal states must have equal maps
		s.generations[id] = g
	}
}

// copyGenerations gives s the generations of partition 0.
func (s *State) copyGenerations(first *State) {
	s.generation = first.generation
	s.generations = maps.Clone(first.generations)
}

// RestoreFirst is like Restore for partition 0, which gets all the streams of a topic with their generations.
func (r Remote) RestoreFirst(ctx context.Context, all *State) error {
	if !all.HasGenerations() {
		return r.Restore(ctx, all.Streams())
	}

	opened := map[Generation][]Stream{}
	for _, stream := range all.Streams() {
		g := all.generations[stream.ID()]
		opened[g] = append(opened[g], stream)
	}

	for g, streams := range opened {
		if _, err := r.Host.Call(ctx, r.request(encodeSetGeneration(g))); err != nil {
			return err
		}
		if err := r.Restore(ctx, streams); err != nil {
			return err
		}
	}

	_, err := r.Host.Call(ctx, r.request(encodeSetGeneration(all.generation)))
	return err
}
