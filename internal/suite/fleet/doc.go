// Package fleet tests clusters whose machines an orchestrator launches, stops and kills, in virtual time.
package fleet
