package admin

import (
	"log/slog"

	"github.com/stelelog/stele/internal/text/redact"
)

// String describes the fields that are set, without Token.
func (c Config) String() string { return c.describe().String() }

// GoString returns the result of String, so that the verb %#v shows no secret either.
func (c Config) GoString() string { return c.String() }

// LogValue gives package slog the same description as String.
func (c Config) LogValue() slog.Value { return c.describe().LogValue() }

func (c Config) describe() redact.Description { return redact.Describe(c, "Token") }
