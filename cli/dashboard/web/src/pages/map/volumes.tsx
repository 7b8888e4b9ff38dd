// The volumes on a node's card, and those that are moving to it.
import { useState } from "preact/hooks";
import { bytes } from "../../format";
import { quantity, type State, type Tone } from "../../kube";
import { href } from "../../router";
import { Icon } from "../../ui";
import { summaryOf, type VolumeView } from "../volumes/model";

const MAX_LISTED = 4;
/** A card with more volumes lists the first in this order. Moves have the tone `info`. */
const URGENCY: Tone[] = ["bad", "info", "warn", "muted", "ok"];

function stateOn(node: string, volume: VolumeView): State {
  const source = volume.local?.node;
  return source === node ? summaryOf(volume) : { label: `Arriving from ${source}`, tone: "info" };
}

export function NodeVolumes({ node, volumes }: { node: string; volumes: VolumeView[] }) {
  const [isExpanded, setExpanded] = useState(false);
  const rows = volumes.map((volume) => ({ ...volume, ...stateOn(node, volume) }));
  const isLong = rows.length > MAX_LISTED;
  if (isLong) rows.sort((a, b) => URGENCY.indexOf(a.tone) - URGENCY.indexOf(b.tone));

  return (
    <>
      <ul class="map-items map-volumes" aria-label={`Volumes on ${node}`}>
        {(isExpanded ? rows : rows.slice(0, MAX_LISTED)).map(({ uid, key, name, size, label, tone }) => (
          <li key={uid} class={`map-item ${tone}`} data-volume={key}>
            <Icon name="volumes" />
            <a class="clip" href={href("volumes", ...key.split("/"))} title={key}>
              {name}
            </a>
            {tone === "ok" && <span class="muted">{bytes(quantity(size))}</span>}
            {tone !== "ok" && (
              <span class="map-item-state clip" title={label}>
                {label}
              </span>
            )}
          </li>
        ))}
      </ul>
      {isLong && (
        <button class="quiet small" aria-expanded={isExpanded} onClick={() => setExpanded(!isExpanded)}>
          {isExpanded ? "Show fewer volumes" : `Show all ${rows.length} volumes`}
        </button>
      )}
    </>
  );
}
