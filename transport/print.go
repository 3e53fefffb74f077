package transport

import (
	"log/slog"

	"github.com/stelelog/stele/internal/text/redact"
)

// String describes the fields that are set, without Secret or any private key.
func (c TCPConfig) String() string { return c.describe().String() }

// GoString returns the result of String, so that the verb %#v shows no secret either.
func (c TCPConfig) GoString() string { return c.String() }

// LogValue gives package slog the same description as String.
func (c TCPConfig) LogValue() slog.Value { return c.describe().LogValue() }

func (c TCPConfig) describe() redact.Description { return redact.Describe(c, "Secret") }

// String describes the fields that are set, without the secrets.
func (s Secrets) String() string { return s.describe().String() }

// GoString returns the result of String, so that the verb %#v shows no secret either.
func (s Secrets) GoString() string { return s.String() }

// LogValue gives package slog the same description as String.
func (s Secrets) LogValue() slog.Value { return s.describe().LogValue() }

// MarshalJSON always fails, so that a JSON log cannot show the secrets inside another value. To save
// them, convert s to a type of your own, such as "type saved Secrets". Decoding works as usual.
func (s Secrets) MarshalJSON() ([]byte, error) { return nil, redact.ErrJSON }

func (s Secrets) describe() redact.Description { return redact.Describe(s, "Members", "Clients") }
